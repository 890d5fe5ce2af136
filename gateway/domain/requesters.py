"""Requester names that bucket history records for changes that no S3 client made.

An access key cannot contain a slash, so no client can have one of these names.
"""

from typing import Final

ADMIN: Final = "ostraka/admin"
LIFECYCLE: Final = "ostraka/lifecycle"
REPORT_WRITER: Final = "ostraka/reports"
"""The requester that bucket history records for writes of access logs and inventory reports."""
REWIND: Final = "ostraka/rewind"
PRIMARY_SITE: Final = "ostraka/primary"
"""The requester of every change that a standby site copies."""
ANY_DELETER: Final = "ostraka/deletes"
"""A requester filter for rewinds that matches every delete, except by a rewind. Never stored."""
