"""The entries from which the report of an import is built."""

from enum import StrEnum
from typing import Final, NamedTuple

OUTDATED_EXPORT_MESSAGE: Final = (
    "It has changed since the export. Repeat the import with a new export file, or without one."
)


class Outcome(StrEnum):
    """The result of an import for one item, or the expected result in a dry run."""

    COPIED = "copied"
    UPDATED = "updated"
    DELETED = "deleted"
    UNCHANGED = "unchanged"
    NOTE = "note"
    """The user should know about this item, but nothing is missing."""
    LEFT_BEHIND = "left_behind"
    """The item is missing or different in the destination, so the command fails."""
    UNVERIFIED = "unverified"
    """The source did not reveal the item, so it may be missing in the destination."""


class Entry(NamedTuple):
    """The outcome for one item. `kind` is a singular noun, such as "user" or "bucket setting".

    `reason` is a complete sentence that explains one of the last three outcomes. It never contains
    a secret.
    """

    kind: str
    name: str
    outcome: Outcome
    reason: str = ""
