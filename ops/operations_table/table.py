"""Writes the reference of S3 operations from the registry: `python -m ops.operations_table`."""

from collections.abc import Iterator
from pathlib import Path

from gateway.operation import ResourceKind
from gateway.operations.registry import OPERATIONS
from gateway.unsupported_operations import UNSUPPORTED

PAGE = Path("ops/docs/s3-operations.md")
BEGIN = "<!-- operations: written by python -m ops.operations_table -->"
END = "<!-- operations end -->"
_TITLES = {
    ResourceKind.SERVICE: "Account",
    ResourceKind.BUCKET: "Buckets",
    ResourceKind.OBJECT: "Objects",
}


def operations_table() -> str:
    """In Markdown, for each resource: the operations, and those that answer NotImplemented."""
    return "\n\n".join("\n".join(_section(resource)) for resource in _TITLES)


def _section(resource: ResourceKind) -> Iterator[str]:
    offered = {row.name: row.permission for row in OPERATIONS if row.match.resource is resource}
    missing = {row.name for row in UNSUPPORTED if row.match.resource is resource} - offered.keys()
    yield from (f"## {_TITLES[resource]}", "", "| operation | policy action |", "|---|---|")
    yield from (f"| {name} | `{offered[name]}` |" for name in sorted(offered))
    if missing:
        yield from ("", "Not implemented:", "", *(f"- {name}" for name in sorted(missing)))


def with_table(text: str) -> str:
    """The page with the table as it should be. ValueError when the marks are missing."""
    head, begin, rest = text.partition(BEGIN)
    _, end, tail = rest.partition(END)
    if not begin or not end:
        raise ValueError(f"the page lacks the marks {BEGIN} and {END}")
    return f"{head}{BEGIN}\n\n{operations_table()}\n\n{END}{tail}"
