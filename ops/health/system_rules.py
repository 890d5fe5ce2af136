"""Rules about the metadata store, the canary, node names, clocks, LDAP and versions."""

from collections.abc import Iterable, Iterator, Mapping
from statistics import median_low
from typing import Final

from ops.build import EARLIER_RELEASE_BUILD_ID, Feature, supports_feature
from ops.health.drive_rules import admin_command
from ops.health.inputs import HealthInputs, LocalMetadata, ObservedEtcdState
from ops.health.node_traffic import nodes_awaiting_gateways
from ops.health.problems import Code, problem
from ops.health.readiness import SIGNATURE_SKEW_SECONDS_MAX
from ops.health.result import Problem
from ops.health.stored_format import format_status
from ops.keeper.job_status import LdapSyncStatus
from ops.store.time.rules import SECOND_NS, StoreTime
from ops.text.units import join_truncated_names
from placement.metastore.sqlite.reserve import LOW_FREE_SPACE_BYTES

USED_SHARE_MAX: Final = 0.8
UNCONFIRMED_CLOCK_SECONDS_MAX: Final = 3600
"""How far the time used for expiry may lag the wall clock without a warning. Reboots add lag."""
CLOCK_JUMP_REPORT_WINDOW_SECONDS: Final = 3600
CLOCK_SKEW_SECONDS_MAX: Final = 30.0


def metadata_problems(inputs: HealthInputs) -> Iterator[Problem]:
    """Yield the problems of etcd, or of the metadata file of `serve`."""
    metadata = inputs.metadata
    if isinstance(metadata, LocalMetadata):
        yield from _local_metadata_problems(metadata)
    elif inputs.database.holds_records:
        yield from _membership_problems(metadata, are_records_readable=inputs.database.responds)
    else:
        yield from _etcd_problems(metadata)
        yield from _etcd_space_problems(metadata)


def _local_metadata_problems(metadata: LocalMetadata) -> Iterator[Problem]:
    if metadata.lost_key_file:
        yield problem(Code.KEY_FILE_LOST, path=metadata.lost_key_file)
    if not metadata.responds:
        yield problem(Code.STORAGE_PROCESS_DOWN)
    elif metadata.is_full:
        yield problem(Code.METADATA_DISK_FULL, directory=metadata.directory)
    elif metadata.quota_bytes and metadata.quota_bytes - metadata.size_bytes < LOW_FREE_SPACE_BYTES:
        yield problem(Code.METADATA_DISK_ALMOST_FULL, directory=metadata.directory)
    else:
        yield from _quota_problems([(metadata.size_bytes, metadata.quota_bytes)])


def _etcd_problems(etcd: ObservedEtcdState) -> Iterator[Problem]:
    voters = [member for member in etcd.members if member.is_voter]
    down = [member.name for member in voters if not member.is_online]
    if etcd.is_corrupt:
        corrupt = [member.name for member in etcd.members if member.is_corrupt]
        yield problem(Code.ETCD_CORRUPT, members=join_names(corrupt) or "?")
    elif not etcd.responds and len(voters) - len(down) <= len(voters) // 2 and down:
        needed = len(voters) // 2 + 1
        yield problem(
            Code.ETCD_NO_QUORUM, members=join_names(down), needed=needed, total=len(voters)
        )
    elif not etcd.responds:
        yield problem(Code.ETCD_UNREACHABLE)
    if down and etcd.responds:
        margin = etcd.quorum_margin or 0
        yield problem(
            Code.ETCD_MEMBER_DOWN, count=len(down), members=join_names(down), margin=margin
        )
    if etcd.responds and len(voters) < etcd.intended_voters:
        yield problem(Code.ETCD_VOTERS_MISSING, voters=len(voters), intended=etcd.intended_voters)


def _membership_problems(
    etcd: ObservedEtcdState, *, are_records_readable: bool
) -> Iterator[Problem]:
    """Yield the problems of an etcd that holds only membership data. They do not stop requests."""
    if are_records_readable and (etcd.is_corrupt or not etcd.responds):
        failed = [one.name for one in etcd.members if one.is_corrupt or not one.is_online]
        yield problem(Code.MEMBERSHIP_UNAVAILABLE, members=join_names(failed) or "?")
    else:
        yield from _etcd_problems(etcd)
    if etcd.is_full:
        yield problem(Code.MEMBERSHIP_FULL)


def _etcd_space_problems(etcd: ObservedEtcdState) -> Iterator[Problem]:
    if etcd.is_full:
        yield problem(Code.ETCD_FULL)
    else:
        yield from _quota_problems(
            (member.size_bytes, member.quota_bytes) for member in etcd.members
        )


def _quota_problems(sizes_and_quotas: Iterable[tuple[int, int]]) -> Iterator[Problem]:
    share = max((size / quota for size, quota in sizes_and_quotas if quota), default=0.0)
    if share > USED_SHARE_MAX:
        yield problem(Code.METADATA_SPACE_LOW, percent=round(100 * share))


def request_problems(inputs: HealthInputs) -> Iterator[Problem]:
    """Yield problems for observed request failures in this process, whatever their cause."""
    if not inputs.workers_respond:
        yield problem(Code.NO_WORKER)
    elif inputs.lacks_gateway:
        yield problem(Code.NO_GATEWAY)
    for node in nodes_awaiting_gateways(inputs.traffic):
        yield problem(Code.GATEWAYS_CONNECTING, node=node)
    for step, error in inputs.canary.failures.items():
        yield problem(Code(f"canary_{step}_failed"), error=error)


def name_conflict_problems(inputs: HealthInputs) -> Iterator[Problem]:
    for one in inputs.name_conflicts:
        yield problem(
            Code.NODE_NAME_CONFLICT, node=one.node, owner=one.owner, newcomer=one.newcomer
        )


def clock_skews(offsets: Mapping[str, float]) -> dict[str, float]:
    """Return how many seconds each machine's clock is ahead of the median clock."""
    reference = median_low(offsets.values()) if offsets else 0.0
    return {machine: offset - reference for machine, offset in offsets.items()}


def clock_problems(offsets: Mapping[str, float]) -> Iterator[Problem]:
    """Yield a problem for each machine whose clock differs from the others'."""
    for machine, skew in sorted(clock_skews(offsets).items()):
        if abs(skew) > CLOCK_SKEW_SECONDS_MAX:
            code = Code.CLOCK_WRONG if abs(skew) > SIGNATURE_SKEW_SECONDS_MAX else Code.CLOCK_SKEW
            yield problem(code, host=machine, skew_seconds=round(abs(skew)))


def clock_jump_problems(state: StoreTime | None) -> Iterator[Problem]:
    """Yield problems if the wall clock has jumped, or the time used for expiry lags behind it."""
    if state is None:
        return
    if state.jump_ns:
        yield problem(
            Code.CLOCK_JUMPED_AHEAD if state.jump_ns > 0 else Code.CLOCK_JUMPED_BACK,
            jump_seconds=round(abs(state.jump_ns) / SECOND_NS),
            wait_seconds=state.jump_wait_ns // SECOND_NS,
        )
    elif state.ended_jump_ns and (
        0 <= state.time_ns - state.jump_ended_at_ns < CLOCK_JUMP_REPORT_WINDOW_SECONDS * SECOND_NS
    ):
        yield problem(Code.CLOCK_RETURNED, jump_seconds=round(abs(state.ended_jump_ns) / SECOND_NS))
    if state.unconfirmed_ns > UNCONFIRMED_CLOCK_SECONDS_MAX * SECOND_NS:
        yield problem(
            Code.CLOCK_UNCONFIRMED,
            skipped_seconds=round(state.unconfirmed_ns / SECOND_NS),
            wait_seconds=state.catch_up_ns // SECOND_NS,
        )


def ldap_problems(sync: LdapSyncStatus) -> Iterator[Problem]:
    """Yield problems if directory users keep their access although it may have been withdrawn."""
    if sync.error and not sync.checked:
        yield problem(Code.LDAP_UNAVAILABLE, error=sync.error, host=sync.host)
    elif sync.error:
        yield problem(Code.LDAP_USERS_UNVERIFIED, users=sync.unverified, error=sync.error)
    if sync.held:
        yield problem(Code.LDAP_REMOVALS_HELD, users=sync.held)


def version_problems(inputs: HealthInputs) -> Iterator[Problem]:
    """Yield a problem if processes run different builds, or an upgrade needs its last step."""
    versions, metadata = inputs.versions, inputs.metadata
    builds = sorted(set(versions.values()))
    if len(builds) > 1:
        groups = [
            f"{build} ({join_names(name for name, own in versions.items() if own == build)})"
            for build in builds
        ]
        yield problem(Code.MIXED_VERSIONS, versions="; ".join(groups))
        return
    if EARLIER_RELEASE_BUILD_ID in builds:
        return  # the upgrade has not begun
    if (
        isinstance(metadata, ObservedEtcdState)
        and metadata.responds
        and not metadata.has_checksums
        and not inputs.database.holds_records  # PostgreSQL has checksums of its own
    ):
        command = ("ostraka", "admin", "metadata", "add-checksums")
        yield problem(Code.NO_RECORD_CHECKSUMS, command=command)
    is_upgraded = all(supports_feature(build, Feature.FINISHED_UPGRADE) for build in builds)
    if is_upgraded and (stored := format_status(inputs)) and not stored.is_upgrade_finished:
        yield problem(Code.UPGRADE_UNFINISHED, command=admin_command(inputs, "upgrade", "finish"))


def join_names(names: Iterable[str]) -> str:
    return join_truncated_names(sorted(names))
