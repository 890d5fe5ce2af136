"""The loaded certificates of gateways, keepers and writers, which other processes cannot ask."""

import contextlib
import logging
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import msgspec

from placement.errors import MetastoreUnavailable
from placement.membership.leadership import Leadership
from placement.membership.records import CLUSTER, PROGRESS
from placement.metastore.interface import Metastore, Range, prefix_end
from placement.runtime.certificates import LoadedFile
from placement.runtime.clock import Clock
from placement.runtime.supervised_tasks import wait_at_most
from placement.runtime.tls import check_loaded_certificates

REPORT_INTERVAL_SECONDS = 30.0
_LEASE_SECONDS: Final = 120
_RELEASE_TIMEOUT_SECONDS: Final = 1.0
_PREFIX: Final = PROGRESS + b"certificates/"
"""The values are JSON, which earlier releases expect of every key under `PROGRESS`."""
_log = logging.getLogger("ostraka.membership")


async def publish_certificates(
    membership: Metastore,
    service: str,
    clock: Clock,
    collect: Callable[[], Awaitable[Sequence[LoadedFile]]] | None = None,
) -> None:
    """Keep a service's report current until cancelled. By default it covers only this process."""
    key = _PREFIX + service.encode()
    lease = Leadership(membership, service, clock, lease_seconds=_LEASE_SECONDS)
    lease.start()
    try:
        while True:
            files = check_loaded_certificates() if collect is None else await collect()
            if files or lease.lease:
                with contextlib.suppress(MetastoreUnavailable):  # retried in the next round
                    await _update_report(membership, lease, key, msgspec.json.encode(files))
            await clock.sleep(REPORT_INTERVAL_SECONDS)
    finally:
        await wait_at_most(_RELEASE_TIMEOUT_SECONDS, lease.close())


async def _update_report(
    membership: Metastore, lease: Leadership, key: bytes, report: bytes
) -> None:
    cluster, stored = await membership.get_many([CLUSTER, key])
    is_current = stored is not None and (stored.value, stored.lease) == (report, lease.lease)
    if cluster is not None and not is_current:  # an etcd that awaits a restore must stay empty
        await lease.put_leased(key, report)


async def read_certificate_reports(membership: Metastore) -> dict[str, list[LoadedFile]]:
    """Return the loaded files by service. Raises MetastoreUnavailable."""
    reports = {}
    for stored in (await membership.range(Range(_PREFIX, prefix_end(_PREFIX)))).kvs:
        try:
            service = stored.key.removeprefix(_PREFIX).decode()
            reports[service] = msgspec.json.decode(stored.value, type=list[LoadedFile])
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            _log.warning("ignoring a report of certificates: %s", error)
    return reports
