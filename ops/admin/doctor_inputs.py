"""Measures the inputs of `ostraka admin doctor` in the process that serves the admin port."""

import asyncio
import os
import resource
import time
from collections.abc import Iterable
from typing import Final, NamedTuple

from gateway.ldap.administration import LdapAdministration
from gateway.ldap.directory import Directory
from gateway.ldap.errors import DirectoryError
from gateway.metadata.keys import ROOT_ACCOUNT_ID
from gateway.metadata.records import RecordError
from gateway.metadata.store import Metadata
from ops.admin.backend.backend import AdminBackend
from ops.admin.doctor import DoctorInputs, FilesystemInfo
from ops.admin.ldap import find_ineffective_attachments
from ops.admin.policy_checks import PolicyFindings, check_stored_policies
from ops.admin.status import status_response
from ops.admin.targets import find_uncertain_rules
from ops.config.process_settings import ProcessSettings
from ops.health.inputs import HealthInputs
from ops.runtime.mounts import read_mounts
from placement.errors import MetastoreUnavailable, PeerUnavailable
from placement.runtime.clock import SystemClock
from placement.runtime.system_calls import is_clock_synchronized
from storage_node.interface import NodeInterface

NODE_TIMEOUT_SECONDS: Final = 3.0
_LOOPBACK: Final = ("127.0.0.1", "localhost", "::1")


async def gather_doctor_inputs(backend: AdminBackend) -> DoctorInputs:
    """Measure the nodes and this machine. Each node gets `NODE_TIMEOUT_SECONDS` to respond."""
    settings, metadata, status = backend.settings, backend.clients.metadata, await backend.status()
    responds = status.inputs.is_metadata_readable
    # The storage process of `serve` shares this machine's clock, and has no network.
    nodes = {} if settings.cluster is None else dict(backend.clients.live_nodes)
    results = await asyncio.gather(*(_measure_node(node) for node in nodes.values()))
    timings = dict(zip(nodes, results, strict=True))
    drives = await backend.drive_counts() if responds else ()
    own = (await backend.counts(status)).commits.get("metadata")
    clocks = {
        name: one.clock_offset
        for name, one in timings.items()
        if one and one.clock_offset is not None
    }
    policies = PolicyFindings([], [])
    if responds:
        ends_all_tls = settings.tls_cert and not settings.trusted_proxies
        policies = await check_stored_policies(metadata, may_lack_tls_version=not ends_all_tls)
    return DoctorInputs(
        status=status_response(status),
        database=status.inputs.database,
        is_clock_synced=is_clock_synchronized(),
        clocks=clocks,
        etcd_version=await backend.deployment.etcd_version(),
        drive_flush_seconds={
            drive.drive: (drive.operations.get("flush", 0.0), drive.seconds.get("flush", 0.0))
            for drive in drives
        },
        commits=own.commits if own else 0,
        commit_seconds=own.seconds if own else 0.0,
        round_trips={name: one.round_trip if one else None for name, one in timings.items()},
        certificates=days_until_certificates_expire(status.inputs),
        regions=await backend.deployment.regions() if responds else {},
        is_default_keep_undecided=metadata.quotas.settings.default_keep_seconds is None,
        has_two_root_keys=responds and await _has_two_root_keys(metadata),
        ineffective_policies=tuple(policies.certain),
        doubtful_policies=tuple(policies.possible),
        ineffective_attachments=tuple(await _check_attachments(metadata)) if responds else (),
        uncertain_rules=tuple(await find_uncertain_rules(metadata)) if responds else (),
        disks=tuple(_measure_filesystems(settings)),
        descriptors_max=resource.getrlimit(resource.RLIMIT_NOFILE)[1],
        is_open_without_tls=bool(
            settings.bind
            and settings.bind not in _LOOPBACK
            and not settings.tls_cert
            and not settings.trusted_proxies
        ),
    )


async def _has_two_root_keys(metadata: Metadata) -> bool:
    try:
        root = await metadata.accounts.account(ROOT_ACCOUNT_ID)
    except MetastoreUnavailable, RecordError:
        return False  # the check of the policies reports it
    return root is not None and len(root.access_keys) > 1


async def _check_attachments(metadata: Metadata) -> list[str]:
    try:
        return await find_ineffective_attachments(LdapAdministration(metadata, Directory()))
    except (DirectoryError, MetastoreUnavailable, RecordError) as error:
        return [f"the LDAP attachments cannot be checked: {error}"]


class _NodeTiming(NamedTuple):
    """A node's round-trip time, and how far its clock is ahead of ours, both in seconds."""

    round_trip: float
    clock_offset: float | None


async def _measure_node(node: NodeInterface) -> _NodeTiming | None:
    """Measure a node's latency and clock. Return None if the node does not respond."""
    try:
        async with asyncio.timeout(NODE_TIMEOUT_SECONDS):
            await node.stats()  # type: ignore[attr-defined]  # the first call may have to connect
            began, wall = time.monotonic(), _now_seconds()
            stats = await node.stats()  # type: ignore[attr-defined]
            seconds = time.monotonic() - began
    except PeerUnavailable, TimeoutError:
        return None
    now_ms = stats.get("now_ms")
    return _NodeTiming(seconds, now_ms / 1000 - (wall + seconds / 2) if now_ms else None)


def _now_seconds() -> float:
    return SystemClock().now_ns() / 1e9


def days_until_certificates_expire(inputs: HealthInputs) -> dict[str, float]:
    """Return for each file the days until a certificate loaded from it expires, or -1 if unknown."""
    days: dict[str, float] = {}
    for files in inputs.certificates.values():
        for file in files:
            left = -1.0
            if not file.has_unknown_expiry:
                left = (file.certificates[0].expires_seconds - inputs.now_seconds) / 86400
            days[file.path] = min(left, days.get(file.path, left))
    return days


def _measure_filesystems(settings: ProcessSettings) -> Iterable[FilesystemInfo]:
    """Yield the filesystems under the directories of `serve`. A gateway has none."""
    if not settings.directory:
        return
    filesystems = {mount.device: mount.filesystem for mount in read_mounts()}
    for path in (settings.directory, *(drive.path for drive in settings.drives)):
        try:
            device, room = os.stat(path).st_dev, os.statvfs(path)
        except OSError:
            continue
        free = room.f_bavail / room.f_blocks if room.f_blocks else 1.0
        yield FilesystemInfo(
            path=path, device=device, filesystem=filesystems.get(device, ""), free_share=free
        )
