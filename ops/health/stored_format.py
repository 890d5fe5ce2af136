"""Tells which stored format a store has, and which releases can still open it."""

from typing import Final

import msgspec

from ops.health.inputs import HealthInputs, LocalMetadata
from placement.cluster_map import NEWEST_FORMAT

_METADATA_LOG_FORMAT: Final = 2
_RECORD_CHECKSUMS_FORMAT: Final = 3
_POSTGRESQL_FORMAT: Final = 4
_NEWEST_FORMAT_BY_RELEASE: Final = {"0.1.0": 1, "0.2.0": 5, "0.3.0": 6, "0.4.0": NEWEST_FORMAT}


class FormatStatus(msgspec.Struct, frozen=True, kw_only=True):
    """A store's stored format, and the oldest release that knows it."""

    number: int
    oldest_release: str
    is_upgrade_finished: bool


def format_status(inputs: HealthInputs) -> FormatStatus | None:
    """Return the store's format, or None while its metadata cannot be read."""
    cluster = inputs.map
    if cluster is None or not inputs.is_metadata_readable:
        return None
    if isinstance(inputs.metadata, LocalMetadata):
        number = _METADATA_LOG_FORMAT
    elif inputs.database.holds_records:
        number = _POSTGRESQL_FORMAT
    elif inputs.metadata.has_checksums:
        number = _RECORD_CHECKSUMS_FORMAT
    else:
        number = _METADATA_LOG_FORMAT if cluster.binds_fragments else 1
    return describe_format(max(number, cluster.stored_format))


def describe_format(number: int) -> FormatStatus:
    oldest = next(name for name, newest in _NEWEST_FORMAT_BY_RELEASE.items() if newest >= number)
    return FormatStatus(
        number=number, oldest_release=oldest, is_upgrade_finished=number >= NEWEST_FORMAT
    )
