"""Strict, bounded parsing of XML elements, with entities disabled.

Invalid input raises MalformedXML with a reason.
"""

from collections.abc import Collection
from typing import Final

from lxml import etree

from gateway.s3.errors import ErrorCode, S3Error

MAX_ELEMENTS: Final = 100_000
_UNSUPPORTED_ELEMENTS: Final = frozenset(
    {"DefaultEventHold", "EventHold", "EventHoldDuration", "ExcludeFolders", "ExcludedPrefixes"}
)
"""Elements of AWS's and MinIO's documents that request features which Ostraka does not have."""


def malformed_xml(reason: str) -> S3Error:
    """Return a MalformedXML error whose Reason element explains what is wrong."""
    return S3Error(ErrorCode.MALFORMED_XML, details={"Reason": reason})


def parse_document(text: bytes, *roots: str) -> etree._Element:
    """Parse an XML document and return its root element, whose name must be one of `roots`.

    AWS accepts any namespace or none, so compare names with `name_of`. Depth is limited by libxml2
    (256) and by the functions in this module, which reject children in text elements.
    """
    if text.count(b"<") > 2 * MAX_ELEMENTS:
        raise malformed_xml("the document contains too many elements")
    parser = etree.XMLParser(
        resolve_entities=False,
        no_network=True,
        load_dtd=False,
        dtd_validation=False,
        huge_tree=False,
        remove_comments=True,
        remove_pis=True,
        collect_ids=False,
    )
    try:
        tree = etree.fromstring(text, parser)
    except (etree.XMLSyntaxError, ValueError, LookupError) as error:
        raise malformed_xml(f"not well-formed: {error}") from error
    if tree.getroottree().docinfo.internalDTD is not None:
        raise malformed_xml("document type declarations are not allowed")
    if name_of(tree) not in roots:
        raise malformed_xml(f"the document is not a {roots[0]}")
    return tree


def name_of(node: etree._Element) -> str:
    """Return an element's name without its namespace."""
    tag: object = node.tag
    # in lxml, the tag of an entity, comment or instruction is a function
    if not isinstance(tag, str):
        raise malformed_xml("only elements are allowed")
    return tag.rpartition("}")[2]


def text_of(leaf: etree._Element) -> str:
    """Return the text of an element, which must have no children."""
    if len(leaf):
        raise malformed_xml(f"{name_of(leaf)} must contain only text")
    return leaf.text or ""


def parse_boolean(text: str) -> bool:
    """Parse `true` or `false`, ignoring case."""
    value = text.strip().lower()
    if value not in ("true", "false"):
        raise malformed_xml("expected true or false")
    return value == "true"


def children_of(parent: etree._Element, known: Collection[str]) -> dict[str, etree._Element]:
    """Return an element's children by name, rejecting repeated and unknown names."""
    children: dict[str, etree._Element] = {}
    for child in parent:
        name = name_of(child)
        if name in _UNSUPPORTED_ELEMENTS:
            raise S3Error(ErrorCode.NOT_IMPLEMENTED, details={"Element": name})
        if name not in known or name in children:
            raise malformed_xml(f"{name} is not expected here")
        children[name] = child
    return children


def filter_condition_elements(
    parent: etree._Element, known: Collection[str]
) -> list[etree._Element]:
    """Return the conditions of a Filter: at most one, or the two or more inside its And element.

    Conditions inside And are not checked against `known`.
    """
    parts = children_of(parent, {*known, "And"})
    if len(parts) > 1:
        raise malformed_xml("a Filter may contain only one condition; use And to combine several")
    if "And" not in parts:
        return list(parts.values())
    if len(parts["And"]) < 2:
        raise malformed_xml("an And must contain at least two conditions")
    return list(parts["And"])


def child_texts_by_name(parent: etree._Element, known: Collection[str]) -> dict[str, str]:
    """Return the text of each child by name, rejecting repeated, unknown and nested elements."""
    return {name: text_of(child) for name, child in children_of(parent, known).items()}
