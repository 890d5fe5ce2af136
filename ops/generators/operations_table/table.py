"""Builds the Markdown table of S3 operations from the gateway's registry."""

from collections.abc import Iterator
from pathlib import Path

from gateway.operation import ResourceKind
from gateway.operations.registry import OPERATIONS
from gateway.operations.unsupported import UNSUPPORTED

PAGE_PATH = Path("ops/docs/s3-operations.md")
BEGIN_MARKER = "<!-- operations: written by python -m ops.generators.operations_table -->"
END_MARKER = "<!-- operations end -->"
_RESOURCE_TITLES = {
    ResourceKind.SERVICE: "Account",
    ResourceKind.BUCKET: "Buckets",
    ResourceKind.OBJECT: "Objects",
}


def operations_table() -> str:
    """Return Markdown that lists the supported and unsupported operations of each resource type."""
    return "\n\n".join(
        "\n".join(_render_resource_section(resource)) for resource in _RESOURCE_TITLES
    )


def _render_resource_section(resource: ResourceKind) -> Iterator[str]:
    supported = {row.name: row.permission for row in OPERATIONS if row.match.resource is resource}
    missing = {row.name for row in UNSUPPORTED if row.match.resource is resource} - supported.keys()
    yield from (
        f"## {_RESOURCE_TITLES[resource]}",
        "",
        "| Operation | Policy action |",
        "|---|---|",
    )
    yield from (f"| {name} | `{supported[name]}` |" for name in sorted(supported))
    if missing:
        yield from ("", "Not implemented:", "", *(f"- {name}" for name in sorted(missing)))


def replace_table(text: str) -> str:
    """Replace the table between the page's markers. Raises ValueError if a marker is missing."""
    head, begin, rest = text.partition(BEGIN_MARKER)
    _, end, tail = rest.partition(END_MARKER)
    if not begin or not end:
        raise ValueError(f"the page must contain the markers {BEGIN_MARKER} and {END_MARKER}")
    return f"{head}{BEGIN_MARKER}\n\n{operations_table()}\n\n{END_MARKER}{tail}"
