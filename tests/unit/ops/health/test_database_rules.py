"""Health, status and doctor describe a cluster whose records are in PostgreSQL."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import msgspec
import pytest

from ops.admin.api.root_keys import RootKeyCache
from ops.admin.backend import database as observer_module
from ops.admin.backend.database import DatabaseObserver
from ops.admin.doctor import DoctorInputs, applicable_checks, run_checks
from ops.admin.status_details import status_details
from ops.health.assess import assess_health
from ops.health.inputs import EtcdMember, ObservedDatabase, ObservedEtcdState
from ops.health.keeper_findings import KeeperFindings
from ops.keeper.writer_reports import WriterReport
from placement.errors import MetastoreUnavailable
from placement.metastore.postgres.statistics import DatabaseStatistics
from placement.metastore.postgres.writer import NOT_COMMITTED_YET, WriterStatus
from placement.runtime.clock import SystemClock
from tests.support.doubles.health_inputs import cluster, response

GIB = 1 << 30
URL = "postgresql://ostraka@a:5432,b:5432,c:5432/ostraka"
UNSAFE = "PostgreSQL has fsync off, so a power cut can lose writes: set fsync = on"


def writer(keeper="k1", *, problem="", is_active=False, url=URL, **statistics):
    known: dict[str, Any] = {
        "standbys": 2,
        "requires_standby": True,
        "connections_max": 100,
    } | statistics
    return WriterReport(
        keeper=keeper,
        database=url,
        problem=problem,
        status=WriterStatus() if is_active else None,
        statistics=DatabaseStatistics(**known),
    )


def active(**more):
    return writer(is_active=True, **more)


def etcd(used_bytes=0, quota_bytes=2 * GIB, **more):
    sizes = {"size_bytes": used_bytes, "in_use_bytes": used_bytes, "quota_bytes": quota_bytes}
    return ObservedEtcdState(members=[EtcdMember(name="m1", **sizes)], **more)


def on_postgres(*writers, metadata=None, **more):
    database = ObservedDatabase(**{"holds_records": True, "writers": writers, **more})
    return cluster("uu uu uu", metadata=metadata or etcd(), database=database)


def on_etcd(*writers, **more):
    return on_postgres(*writers, holds_records=False, **more)


@pytest.mark.parametrize(
    ("inputs", "state", "problems"),
    [
        (on_postgres(active(), writer("k2")), "ok", ""),
        (on_postgres(active(), metadata=etcd(2 * GIB, has_checksums=False)), "ok", ""),
        (on_postgres(responds=False), "unavailable", "critical no_metadata_writer"),
        (on_postgres(writer(problem="down"), responds=False), "unavailable", "critical postgres_unavailable"),
        (on_postgres(writer(problem="slow", standbys=0), responds=False), "unavailable", "critical postgres_no_standby"),
        (on_postgres(active(), writer("k2", problem="x"), responds=False), "unavailable", "critical postgres_unreachable"),
        (on_postgres(active(), writer("k2", problem="denied")), "degraded", "warning metadata_writer_fails"),
        (on_postgres(writer(problem="denied")), "unavailable", "critical postgres_unavailable"),
        (on_postgres(active(problem=NOT_COMMITTED_YET)), "ok", ""),
        (on_postgres(active(standbys=1)), "ok", "warning postgres_last_standby"),
        (on_postgres(active(standbys=1, url="postgresql://u@a,b/d")), "ok", "info postgres_last_standby"),
        (on_postgres(active(standbys=0, archivers=1)), "ok", "warning postgres_only_archiver"),
        (on_postgres(active(standbys=0, requires_standby=False)), "ok", "info postgres_single_server"),
        (on_postgres(active(), processes_without_url=["gateway at a"]), "ok", "info metadata_option_missing"),
        (on_postgres(active(), processes_without_url=["keeper at a"]), "ok", "warning metadata_option_missing"),
        (on_postgres(metadata=etcd(responds=False)), "degraded", "critical membership_unavailable"),
        (on_postgres(metadata=etcd(responds=False), responds=False), "unavailable", "critical etcd_unreachable"),
        (on_postgres(active(), metadata=etcd(is_full=True)), "degraded", "critical membership_full"),
        (on_etcd(processes_without_url=["keeper at a"]), "ok", ""),
        (on_etcd(metadata=etcd(GIB + 1)), "ok", "warning metadata_move_advised"),
        (on_etcd(metadata=etcd(5 * GIB, quota_bytes=16 * GIB)), "ok", "warning metadata_move_advised"),
        (on_etcd(writer()), "ok", "info postgres_not_in_use"),
        (on_etcd(writer(), metadata=etcd(GIB + 1), move_step="copying"), "ok", "info metadata_moving"),
        (on_etcd(move_step="waiting", move_obstacle="x"), "ok", "warning metadata_move_blocked"),
    ],
)  # fmt: skip
def test_each_state_of_the_database_has_one_problem(inputs, state, problems):
    health = assess_health(inputs)
    assert health.state == state
    assert ", ".join(f"{one.severity} {one.code}" for one in health.problems) == problems


@pytest.mark.parametrize(("drives", "reads_work"), [("uu uu nn", True), ("uu ux nn", False)])
def test_offline_drives_count_while_requests_continue_without_etcd(drives, reads_work):
    database = ObservedDatabase(holds_records=True)
    health = assess_health(cluster(drives, metadata=etcd(responds=False), database=database))
    assert health.reads_work == reads_work


def test_an_unsafe_setting_is_quoted():
    (problem,) = assess_health(on_postgres(writer(problem=UNSAFE), responds=False)).problems
    assert UNSAFE in problem.message


def test_a_failover_is_mentioned_only_if_one_may_be_under_way():
    def mentions_failover(**changes):
        report = msgspec.structs.replace(writer(problem="failed"), **changes)
        return (
            "taking over" in assess_health(on_postgres(report, responds=False)).problems[0].message
        )

    assert mentions_failover(statistics=None)
    assert not mentions_failover()
    assert not mentions_failover(statistics=None, allows_single_server=True)


def test_a_rebuild_is_recommended_first_for_older_records():
    def message(inputs, *, is_behind):
        keeper = KeeperFindings(is_deletion_held=True, is_metadata_behind=is_behind)
        return assess_health(replace(inputs, keeper=keeper)).problems[0].message

    assert "rebuild.md" in message(on_postgres(active()), is_behind=True)
    assert "rebuild.md" in message(on_etcd(), is_behind=True)
    assert ".md" not in message(on_postgres(active()), is_behind=False)


def test_status_names_the_store_of_the_records():
    assert dict(status_details(response(on_etcd()), 0))["records"] == "The records are in etcd."
    assert dict(status_details(response(on_postgres(active())), 0))["records"] == (
        f"The records are in {URL}. 2 standbys are connected. The metadata writer of keeper k1 is"
        " active."
    )


def test_doctor_names_settings_that_make_the_database_slow():
    def findings(report):
        inputs = on_postgres(report, writer("k2"))
        found = run_checks(DoctorInputs(status=response(inputs), database=inputs.database))
        return " ".join(one.sentence for one in found if one.check == "postgresql")

    assert findings(active()) == ""
    assert "autovacuum" in findings(active(has_autovacuum=False))
    assert "max_connections" in findings(active(connections=81))
    large = findings(active(size_bytes=9 * GIB, shared_buffers_bytes=GIB))
    assert ("max_wal_size" in large, "shared_buffers" in large) == (True, False)
    slow = WriterStatus(batches=100, commit_seconds=8.0)
    assert "80 ms" in findings(msgspec.structs.replace(active(), status=slow))


def test_doctor_does_not_call_drives_fine_that_it_could_not_check():
    inputs = on_postgres(responds=False)
    checks = applicable_checks(DoctorInputs(status=response(inputs), database=inputs.database))
    assert {"postgresql", "drives", "requests"} & set(checks) == {"postgresql"}


async def test_a_gateway_stays_ready_through_a_failover(monkeypatch):
    monkeypatch.setattr(observer_module, "_SHORT_READ_TIMEOUT_SECONDS", 0.02)
    reports = AsyncMock(return_value=[writer(problem="down")])
    monkeypatch.setattr(observer_module, "read_writer_reports", reports)
    records: Any = SimpleNamespace(get_many=AsyncMock(side_effect=MetastoreUnavailable("down")))
    clock: Any = SimpleNamespace(sleep=lambda _: asyncio.sleep(0.001))
    observer = DatabaseObserver(AsyncMock(), records, clock)

    async def is_ready_at(seconds):
        clock.monotonic = lambda: seconds
        return not await observer.why_unready()

    assert [await is_ready_at(seconds) for seconds in (0, 45, 61)] == [True, True, False]
    records.get_many.side_effect = None
    assert await is_ready_at(62)
    # Only this gateway is cut off.
    records.get_many.side_effect, reports.return_value = MetastoreUnavailable("x"), [active()]
    assert [await is_ready_at(seconds) for seconds in (100, 109, 111)] == [True, True, False]
    await observer.close()


async def test_a_remembered_root_key_counts_only_while_the_records_do_not_respond():
    root = object()
    identity = AsyncMock(return_value=root)
    account = AsyncMock(return_value=SimpleNamespace(access_keys=["KEY"]))
    accounts = SimpleNamespace(account=account, identity=identity)
    metadata = SimpleNamespace(accounts=accounts, identity=identity)
    clients: Any = SimpleNamespace(
        metadata=metadata, uses_single_metastore=True, member=object(), clock=SystemClock()
    )
    keys = RootKeyCache(clients)
    await asyncio.sleep(0.01)
    clients.uses_single_metastore = False  # the records have just moved
    identity.return_value = None  # the key was deleted
    assert await keys.identity("KEY") is None
    identity.side_effect = MetastoreUnavailable("down")
    assert await keys.identity("KEY") is root
    with pytest.raises(MetastoreUnavailable):
        await keys.identity("OTHER")
    await keys.close()
