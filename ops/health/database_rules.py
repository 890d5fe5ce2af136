"""Rules about PostgreSQL, the metadata writers, and the move of the metadata out of etcd."""

from collections.abc import Iterator
from typing import Final

from ops.health.inputs import HealthInputs, ObservedDatabase, ObservedEtcdState
from ops.health.problems import Code, problem
from ops.health.result import Problem, Severity
from ops.health.system_rules import join_names
from ops.text.units import size_text
from placement.metastore.postgres.address import parse_database_url

ETCD_SIZE_BYTES_MAX: Final = 8 << 30
"""The largest database that etcd's makers recommend."""
RECOMMEND_MOVE_AT_QUOTA_SHARE: Final = 0.5
"""The used share of etcd's quota at which moving to PostgreSQL is advised, with time to plan."""
MOVE_COMMAND: Final = ("ostraka", "admin", "metadata", "move")


def database_problems(inputs: HealthInputs) -> Iterator[Problem]:
    etcd, database = inputs.metadata, inputs.database
    if not isinstance(etcd, ObservedEtcdState):
        return
    for writer in database.writers:
        if writer.has_foreign_commits:
            hosts = ", ".join(writer.client_hosts) or "?"
            yield problem(Code.POSTGRES_FOREIGN_WRITER, keeper=writer.keeper, hosts=hosts)
    all_writers_fail = bool(database.writers) and all(one.is_failing for one in database.writers)
    if database.holds_records and (all_writers_fail or not database.responds):
        # Without etcd, no writer can take over or report. That is then the problem to solve first.
        if etcd.responds:
            yield _find_cause_of_outage(database)
        return
    if database.move_step:
        yield _move_status_problem(database)
    elif not database.holds_records:
        yield from _recommend_postgres(etcd, database)
    for writer in database.writers:
        if writer.is_failing:
            yield problem(Code.METADATA_WRITER_FAILS, keeper=writer.keeper, error=writer.problem)
    if database.holds_records:
        yield from _standby_problems(database)
    if names := database.processes_without_url if database.is_or_will_be_used else ():
        lacks_writer = any(name.startswith("keeper") for name in names)
        severity = Severity.WARNING if lacks_writer else Severity.INFO
        yield problem(Code.METADATA_OPTION_MISSING, severity=severity, names=join_names(names))


def _find_cause_of_outage(database: ObservedDatabase) -> Problem:
    if not database.writers:
        return problem(Code.NO_METADATA_WRITER)
    statistics = database.statistics
    if statistics is not None and statistics.requires_standby and not statistics.standbys:
        return problem(Code.POSTGRES_NO_STANDBY)
    writers = sorted(database.writers, key=lambda writer: not writer.is_elected)
    errors = [writer.problem for writer in writers if writer.problem]
    if errors and database.active_writer is None:
        # A primary that returns its statistics is not being replaced.
        may_fail_over = statistics is None and not writers[0].allows_single_server
        return problem(Code.POSTGRES_UNAVAILABLE, error=errors[0], may_fail_over=int(may_fail_over))
    return problem(Code.POSTGRES_UNREACHABLE)


def _standby_problems(database: ObservedDatabase) -> Iterator[Problem]:
    statistics = database.statistics
    if statistics is None:
        return
    if not statistics.requires_standby:
        yield problem(Code.POSTGRES_SINGLE_SERVER)
    elif statistics.archivers and not statistics.standbys:
        yield problem(Code.POSTGRES_ONLY_ARCHIVER)
    elif statistics.standbys == 1:
        is_intended = len(parse_database_url(database.url).servers) == 2
        yield problem(Code.POSTGRES_LAST_STANDBY, severity=Severity.INFO if is_intended else None)


def _move_status_problem(database: ObservedDatabase) -> Problem:
    if database.move_obstacle:
        return problem(Code.METADATA_MOVE_BLOCKED, error=database.move_obstacle)
    return problem(Code.METADATA_MOVING, command=MOVE_COMMAND, copied=database.move_copied)


def _recommend_postgres(etcd: ObservedEtcdState, database: ObservedDatabase) -> Iterator[Problem]:
    used_bytes = max((member.in_use_bytes for member in etcd.members), default=0)
    quotas = (member.quota_bytes for member in etcd.members if member.quota_bytes)
    limit_bytes = min((ETCD_SIZE_BYTES_MAX, *quotas))
    if used_bytes > RECOMMEND_MOVE_AT_QUOTA_SHARE * limit_bytes:
        yield problem(
            Code.METADATA_MOVE_ADVISED, size=size_text(used_bytes), limit=size_text(limit_bytes)
        )
    elif any(not writer.problem for writer in database.writers):
        yield problem(Code.POSTGRES_NOT_IN_USE, command=MOVE_COMMAND)
