"""The health function. Status, doctor, the console, metrics and alerts all show its result."""

from collections.abc import Iterator
from typing import Final

import msgspec

from ops.health.certificate_rules import certificate_problems, rotation_problems
from ops.health.class_rules import assess_drive_classes, drive_class_problems
from ops.health.data_rules import (
    keeper_problems,
    orphan_problems,
    readability_problems,
    redundancy_problems,
)
from ops.health.database_rules import database_problems
from ops.health.drive_rules import drive_problems
from ops.health.drives import drives_of
from ops.health.history_rules import history_problems
from ops.health.inputs import HealthInputs, ObservedEtcdState
from ops.health.job_rules import job_problems
from ops.health.problems import KINDS, Code, Effect
from ops.health.replication_rules import replication_problems
from ops.health.result import Health, Problem, Severity, State, Tolerance
from ops.health.site_rules import offsite_problems, site_problems
from ops.health.stopping.evidence import gather_stop_evidence
from ops.health.stopping.machine_rules import machine_problems
from ops.health.system_rules import (
    clock_jump_problems,
    clock_problems,
    ldap_problems,
    metadata_problems,
    name_conflict_problems,
    request_problems,
    version_problems,
)
from ops.health.text import problem_message
from ops.health.tolerance import (
    cap_by_restart_margin,
    compute_failure_tolerance,
    has_unverified_drives,
    placement_margins,
    tolerance_if_restarted_drives_are_lost,
)
from placement.cluster_map import DriveState

_PROBLEM_SORT_RANKS: Final = {name.value: rank for rank, name in enumerate((*Severity, *Code))}


def assess_health(inputs: HealthInputs) -> Health:
    """Compute the health of a store from what was observed.

    The first call for a large cluster map takes seconds of CPU time. Later calls use a cache.
    """
    problems = [
        *metadata_problems(inputs),
        *database_problems(inputs),
        *name_conflict_problems(inputs),
        *clock_problems(inputs.clock_offsets),
        *clock_jump_problems(inputs.store_time),
        *ldap_problems(inputs.keeper.ldap),
        *replication_problems(inputs.keeper.replicated),
        *rotation_problems(inputs),
        *certificate_problems(inputs),
        *version_problems(inputs),
        *site_problems(inputs.keeper.site),
        *offsite_problems(inputs.keeper.offsite),
    ]
    cluster, keeper = inputs.map, inputs.keeper
    if cluster is None or not inputs.is_metadata_readable:
        # Without the metadata store, drives only appear offline because their nodes cannot register.
        margin = (
            inputs.metadata.quorum_margin
            if isinstance(inputs.metadata, ObservedEtcdState)
            else None
        )
        if inputs.database.holds_records and inputs.database.responds:
            problems += _problems_without_etcd(inputs)
        return _build_health(problems, Tolerance(etcd_members=margin), repairs_pending=1)
    drives = drives_of(inputs, cluster)
    offline = {drive.place.drive_id for drive in drives if not drive.is_readable}
    margins = placement_margins(inputs, cluster, offline)
    tolerance = compute_failure_tolerance(inputs, cluster, drives, margins)
    assert tolerance.drives is not None
    # A misplaced shard may put more of an object on one machine than the scheme tolerates.
    # While deletion is held, the count also has the harmless originals of shards that have moved.
    is_moving = bool(keeper.misplaced_shards) and not keeper.is_deletion_held
    is_misplaced = is_moving and tolerance.machines == 0 < margins.machines
    is_unverified = has_unverified_drives(keeper, drives)
    pending = max(keeper.repairs_pending, int(is_unverified or is_misplaced))
    problems += [
        *readability_problems(inputs, cluster, drives, margins.drives),
        *drive_problems(inputs, cluster, drives, is_readable=margins.drives >= 0),
        *drive_class_problems(cluster, drives),
        *redundancy_problems(inputs, cluster, drives, tolerance.drives, pending),
        *keeper_problems(inputs, cluster, pending),
        *orphan_problems(inputs),
        *history_problems(inputs, cluster, drives),
        *request_problems(inputs),
    ]
    if isinstance(inputs.metadata, ObservedEtcdState):
        is_otherwise_ok = not any(
            KINDS[one.code].effect for one in problems if one.code != Code.HISTORY_AT_LIMIT
        )
        problems += machine_problems(gather_stop_evidence(inputs), is_otherwise_ok=is_otherwise_ok)
    problems += list(job_problems(keeper.stalled_jobs, problems))
    proven = tolerance_if_restarted_drives_are_lost(inputs, cluster, drives, tolerance.drives)
    proven_tolerance = msgspec.structs.replace(tolerance, drives=proven)
    health = _build_health(
        problems,
        msgspec.structs.replace(
            tolerance, drives=cap_by_restart_margin(inputs, cluster, drives, proven)
        ),
        unverified_tolerance=tolerance.drives - proven,
        repairs_pending=pending,
        drives_in_use=sum(drive.state is DriveState.UP for drive in cluster.drives),
        scheme=str(cluster.scheme),
    )
    classes = assess_drive_classes(inputs, cluster, drives, margins, proven_tolerance)
    return msgspec.structs.replace(health, drive_classes=tuple(classes))


def _problems_without_etcd(inputs: HealthInputs) -> Iterator[Problem]:
    """Yield the causes of failing requests while etcd is down but PostgreSQL still serves."""
    if (cluster := inputs.map) is not None:
        drives = drives_of(inputs, cluster)
        offline = {drive.place.drive_id for drive in drives if not drive.is_readable}
        margins = placement_margins(inputs, cluster, offline)
        yield from readability_problems(inputs, cluster, drives, margins.drives)
    yield from request_problems(inputs)


def _build_health(
    problems: list[Problem],
    tolerance: Tolerance,
    *,
    repairs_pending: int,
    unverified_tolerance: int = 0,
    drives_in_use: int = 0,
    scheme: str = "",
) -> Health:
    effect = Effect.NONE
    for problem in problems:
        effect |= KINDS[problem.code].effect
    problems.sort(
        key=lambda problem: (
            _PROBLEM_SORT_RANKS[problem.severity],
            _PROBLEM_SORT_RANKS[problem.code],
        )
    )
    return Health(
        state=_state_for_effect(effect),
        reads_work=Effect.READS_FAIL not in effect,
        writes_work=Effect.WRITES_FAIL not in effect,
        tolerance=tolerance,
        problems=tuple(
            msgspec.structs.replace(one, message=problem_message(one)) for one in problems
        ),
        repairs_pending=repairs_pending,
        drives_in_use=drives_in_use,
        scheme=scheme,
        unverified_tolerance=unverified_tolerance,
    )


def _state_for_effect(effect: Effect) -> State:
    if Effect.READS_FAIL in effect:
        return State.UNAVAILABLE
    if Effect.WRITES_FAIL in effect:
        return State.READ_ONLY
    return State.DEGRADED if effect else State.OK
