"""Status reports of the keepers' processes that write metadata to PostgreSQL.

They are in etcd, so that they can be read while PostgreSQL is unavailable.
"""

import logging
from typing import Final

import msgspec

from placement.membership.records import PROGRESS
from placement.metastore.interface import Metastore, Range, prefix_end
from placement.metastore.postgres.statistics import DatabaseStatistics
from placement.metastore.postgres.writer import NOT_COMMITTED_YET, WriterStatus

_PREFIX: Final = PROGRESS + b"writer/"
_log = logging.getLogger("ostraka.metadata")


class WriterReport(msgspec.Struct, frozen=True, kw_only=True):
    """The state of one writer process. It disappears at most ten seconds after the process."""

    keeper: str
    database: str
    """The database's URL, without the password."""
    allows_single_server: bool = False
    is_elected: bool = False
    problem: str = ""
    """Why this process cannot write to the database, or "" if it can."""
    status: WriterStatus | None = None
    """The writer's status, or None unless this process is the active writer."""
    statistics: DatabaseStatistics | None = None
    """PostgreSQL's statistics, or None while the database does not respond."""
    has_foreign_commits: bool = False
    """Whether another cluster is writing to the same database."""
    client_hosts: tuple[str, ...] = ()
    """The hosts connected to the database. Read only while another cluster is writing to it."""

    @property
    def is_serving(self) -> bool:
        return self.status is not None and not self.problem

    @property
    def is_failing(self) -> bool:
        return self.problem not in ("", NOT_COMMITTED_YET)


def writer_report_key(keeper: str) -> bytes:
    return _PREFIX + keeper.encode()


async def read_writer_reports(membership: Metastore) -> list[WriterReport]:
    """Return the report of each keeper that has a database. Raises MetastoreUnavailable."""
    reports = []
    for stored in (await membership.range(Range(_PREFIX, prefix_end(_PREFIX)))).kvs:
        try:
            reports.append(msgspec.json.decode(stored.value, type=WriterReport))
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            _log.warning("ignoring the report of a metadata writer: %s", error)
    return reports
