"""Measures what `ostraka admin doctor` judges, in the process that answers the admin port."""

import asyncio
import ctypes
import os
import resource
import time
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final, NamedTuple

from cryptography import x509

from ops.admin.doctor import Disk, Facts
from ops.admin.status import StatusResponse
from ops.config.process_settings import ProcessSettings
from ops.monitoring.metrics import CommitCounts, DriveCounts
from ops.runtime.mounts import read_mounts
from placement.errors import PeerUnavailable
from placement.runtime.clock import SystemClock
from storage_node.interface import NodeInterface

ANSWER_SECONDS: Final = 3.0
_TIMEX_SIZE_BYTES: Final = 512
"""More than the kernel's `struct timex` has."""
_TIME_ERROR: Final = 5
"""What adjtimex(2) answers while nothing keeps the clock."""
_LOOPBACK: Final = ("127.0.0.1", "localhost", "::1")


async def gather_facts(
    settings: ProcessSettings,
    status: StatusResponse,
    *,
    nodes: Mapping[str, NodeInterface],
    etcd_version: str,
    drives: Iterable[DriveCounts],
    commits: Iterable[CommitCounts],
    regions: Mapping[str, str],
) -> Facts:
    """Nobody is waited for longer than `ANSWER_SECONDS`."""
    told = await asyncio.gather(*(_ask_node(node) for node in nodes.values()))
    answers = dict(zip(nodes, told, strict=True))
    own = [one for one in commits if one.kind == "metadata"]
    clocks = {
        name: one.clock_offset
        for name, one in answers.items()
        if one and one.clock_offset is not None
    }
    return Facts(
        status=status,
        clock_is_kept=clock_is_kept(),
        clocks=clocks,
        etcd_version=etcd_version,
        drive_flush_seconds={
            drive.drive: (drive.operations.get("flush", 0.0), drive.seconds.get("flush", 0.0))
            for drive in drives
        },
        commits=sum(one.commits for one in own),
        commit_seconds=sum(one.seconds for one in own),
        round_trips={name: one.round_trip if one else None for name, one in answers.items()},
        certificates=certificate_days(settings, _now_seconds()),
        regions=regions,
        disks=tuple(_disks(settings)),
        descriptors_max=resource.getrlimit(resource.RLIMIT_NOFILE)[1],
        is_open_without_tls=bool(
            settings.bind
            and settings.bind not in _LOOPBACK
            and not settings.tls_cert
            and not settings.trusted_proxies
        ),
    )


class _NodeTiming(NamedTuple):
    """A node's round-trip time, and how far its clock is ahead of ours, both in seconds."""

    round_trip: float
    clock_offset: float | None


async def _ask_node(node: NodeInterface) -> _NodeTiming | None:
    """What it tells of itself, and how fast; None when it does not answer."""
    try:
        async with asyncio.timeout(ANSWER_SECONDS):
            await node.stats()  # type: ignore[attr-defined]  # the first call may have to connect
            began, wall = time.monotonic(), _now_seconds()
            stats = await node.stats()  # type: ignore[attr-defined]
            seconds = time.monotonic() - began
    except (PeerUnavailable, TimeoutError):
        return None
    now_ms = stats.get("now_ms")
    return _NodeTiming(seconds, now_ms / 1000 - (wall + seconds / 2) if now_ms else None)


def _now_seconds() -> float:
    return SystemClock().now_ns() / 1e9


def clock_is_kept() -> bool:
    """Whether the kernel believes that something keeps its clock right; True where it does not tell."""
    timex = ctypes.create_string_buffer(_TIMEX_SIZE_BYTES)  # all zero: it is only asked
    try:
        return bool(ctypes.CDLL(None).adjtimex(timex) != _TIME_ERROR)
    except (AttributeError, OSError):
        return True


def certificate_days(settings: ProcessSettings, now_seconds: float) -> dict[str, float]:
    """How long each certificate of this process is good for."""
    files = [settings.tls_cert]
    if settings.cluster is not None:
        files += [settings.cluster.etcd_cert, settings.cluster.etcd_ca, settings.cluster.node_ca]
    days = {}
    for file in filter(None, files):
        try:
            found = x509.load_pem_x509_certificates(Path(file).read_bytes())
        except (OSError, ValueError):
            days[file] = -1.0
            continue
        ends = min(one.not_valid_after_utc.timestamp() for one in found)
        days[file] = (ends - now_seconds) / 86400
    return days


def _disks(settings: ProcessSettings) -> Iterable[Disk]:
    """The folders of `serve`; a gateway has none."""
    if not settings.directory:
        return
    filesystems = {mount.device: mount.filesystem for mount in read_mounts()}
    for path in (settings.directory, *(drive.path for drive in settings.drives)):
        try:
            device, room = os.stat(path).st_dev, os.statvfs(path)
        except OSError:
            continue
        free = room.f_bavail / room.f_blocks if room.f_blocks else 1.0
        yield Disk(
            path=path, device=device, filesystem=filesystems.get(device, ""), free_share=free
        )
