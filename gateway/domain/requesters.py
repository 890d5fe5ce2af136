"""The names under which bucket history records the store's own changes.

An access key cannot contain a slash, so no client can have one of these names.
"""

from typing import Final

ADMIN: Final = "ostraka/admin"
LIFECYCLE: Final = "ostraka/lifecycle"
REPORT_WRITER: Final = "ostraka/reports"
"""The writer of access logs and inventories."""
REWIND: Final = "ostraka/rewind"
ANY_DELETER: Final = "ostraka/deletes"
"""A pseudo-requester that makes a rewind undo all deletes not made by rewinds. Never stored."""
