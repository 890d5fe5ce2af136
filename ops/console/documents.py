"""Converts between the XML documents of bucket settings and form fields.

A document that its form cannot represent must be edited as text, and `fields_of` returns None for
it.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from gateway.s3.elements import name_of, parse_document
from gateway.s3.errors import S3Error
from gateway.s3.xml import DECLARATION, NAMESPACE, element

Row = dict[str, list[str]]
"""Form values by field name. Most fields have a single value."""
_FILTER_RULE: Final = "FilterRule"
_SILENT: Final = ("check", "hidden")


class Field(NamedTuple):
    """One form field, and the XML element that it edits.

    `path` locates the element relative to its row. `kind` is text, number, positive, lines (one
    value per line), check (`options` gives the checked and unchecked values), choice (one of
    `options`), many (several of `options`) or hidden (keeps the current value, or uses `hint`).
    With `always`, the element is written even if it is empty. A `fixed` value is always written and
    never displayed.
    """

    path: str
    label: str = ""
    kind: str = "text"
    options: tuple[tuple[str, str], ...] = ()
    hint: str = ""
    fixed: str = ""
    always: bool = False

    @property
    def name(self) -> str:
        """The name of the field's HTML input."""
        return self.path.replace("/", ".")


@dataclass(frozen=True, slots=True)
class Shape:
    """Describes how the XML document of a bucket setting maps to a form.

    The `head` fields occur once. The `rows` fields repeat for each element at the path `row`, which
    is "" if nothing repeats. `noun` selects the label for a row.
    """

    root: str
    head: tuple[Field, ...] = ()
    row: str = ""
    rows: tuple[Field, ...] = ()
    noun: str = "rule"
    stays: bool = False


class Fields(NamedTuple):
    """The values of a settings form: the fields that occur once, and each repeated row."""

    head: Row
    rows: tuple[Row, ...]


def fields_of(text: str, shape: Shape) -> Fields | None:
    """Parse a settings document into form values. Return None if the form cannot represent it."""
    if not text.strip():
        return Fields({}, ())
    try:
        root = parse_document(text.encode(), shape.root)
    except S3Error:
        return None
    head: list[tuple[str, str]] = []
    rows: list[Row] = []
    containers = shape.row.split("/")
    for child in root:
        if shape.row and name_of(child) == containers[0]:
            inside = [child] if len(containers) == 1 else list(child)
            for each in inside:
                if (row := _row(list(_leaves(each, "")), shape.rows)) is None:
                    return None
                rows.append(row)
        else:
            head += _leaves(child, name_of(child))
    found = _row(head, shape.head)
    return None if found is None else Fields(found, tuple(rows))


def _leaves(node: Any, path: str) -> Iterator[tuple[str, str]]:
    """Yield the path and text of each leaf element. A filter rule's name becomes part of its
    path.
    """
    if name_of(node) == _FILTER_RULE:
        texts = {name_of(child): child.text or "" for child in node}
        yield f"{path}[{texts.get('Name', '').lower()}]", texts.get("Value", "")
        return
    if not len(node):
        text = node.text or ""
        # Drop indentation, but keep a value of spaces.
        yield path, "" if text.isspace() and "\n" in text else text
    for child in node:
        yield from _leaves(child, f"{path}/{name_of(child)}".strip("/"))


def _row(leaves: Sequence[tuple[str, str]], fields: Sequence[Field]) -> Row | None:
    known = {field.path: field for field in fields}
    row: Row = {}
    for path, text in leaves:
        field = known.get(path)
        if field is None and not text:
            continue  # An empty element, such as a filter that matches everything.
        if field is None or text != text.strip() or (field.fixed and text != field.fixed):
            return None
        values = row.setdefault(field.name, [])
        if values and field.kind not in ("lines", "many"):
            return None
        if field.options and text not in [value for value, _ in field.options]:
            return None
        values.append(text)
    return row


def document_of(fields: Fields, shape: Shape) -> str:
    """Build the XML document for a form's values. Return "" if nothing is filled in."""
    parts = []
    if shape.head and (shape.stays or _is_filled(fields.head, shape.head)):
        parts = [_elements(fields.head, shape.head)]
    rows = [_elements(row, shape.rows) for row in fields.rows if _is_filled(row, shape.rows)]
    if rows:
        outer, _, inner = shape.row.partition("/")
        if inner:
            parts.append(
                f"<{outer}>{''.join(f'<{inner}>{row}</{inner}>' for row in rows)}</{outer}>"
            )
        else:
            parts += [f"<{outer}>{row}</{outer}>" for row in rows]
    if not parts or (shape.row and not rows):
        return ""
    return f'{DECLARATION}<{shape.root} xmlns="{NAMESPACE}">{"".join(parts)}</{shape.root}>'


def _is_filled(row: Mapping[str, list[str]], fields: Sequence[Field]) -> bool:
    """Return whether the user entered anything in a row.

    Checkboxes and hidden fields always have a value, so they count only if the row has no other
    fields.
    """
    telling = [field for field in fields if not field.fixed and field.kind not in _SILENT]
    return not telling or any("".join(row.get(field.name, ())).strip() for field in telling)


def _elements(row: Mapping[str, list[str]], fields: Sequence[Field]) -> str:
    """Serialize a row as XML. Fields whose paths have a common prefix share those parent
    elements.
    """
    tree: dict[str, Any] = {}
    for field in fields:
        values = [field.fixed] if field.fixed else row.get(field.name, [])
        values = [value.strip() for value in values if value.strip()]
        if not values and not field.always:
            continue
        *above, last = field.path.split("/")
        place = tree
        for name in above:
            place = place.setdefault(name, {})
        place[last] = values or [""]
    return _written(tree)


def _written(tree: dict[str, Any]) -> str:
    written = ""
    for name, inside in tree.items():
        if isinstance(inside, dict):
            written += f"<{name}>{_written(inside)}</{name}>"
        elif name.startswith(_FILTER_RULE):
            rule = element("Name", name[len(_FILTER_RULE) + 1 : -1]) + element("Value", inside[0])
            written += f"<{_FILTER_RULE}>{rule}</{_FILTER_RULE}>"
        else:
            written += "".join(element(name, value) for value in inside)
    return written
