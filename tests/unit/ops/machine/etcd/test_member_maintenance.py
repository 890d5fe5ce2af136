"""The rules by which `ostraka up` verifies, replaces, defragments and installs etcd."""

import asyncio
import contextlib
import hashlib
import http.server
import json
import os
import re
import subprocess
import tarfile
import threading
from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from cryptography import x509

from ops.config.errors import ConfigError
from ops.errors import OperationFailed
from ops.machine.agent import Agent
from ops.machine.directory import MachineDirectory, MachineSettings, StateFile
from ops.machine.etcd import program as etcd_program
from ops.machine.etcd.admission import MemberAdmission
from ops.machine.etcd.comparison import decide_by_majority
from ops.machine.etcd.crashes import (
    CrashRecord,
    ExitCause,
    fatal_reason,
    record_exit,
    write_crashes,
)
from ops.machine.etcd.gate import ClientGate
from ops.machine.etcd.program import (
    describe_version_mismatch,
    etcd_environment,
    find_etcd,
    install_steps,
)
from ops.machine.etcd.repair import MemberRepair
from ops.machine.etcd.runner import _prepare_member_start
from ops.machine.etcd.space import SpaceMaintenance
from ops.machine.set_up import create_cluster
from placement.errors import MetastoreUnavailable
from placement.membership.records import MachineRecord
from placement.metastore.etcd import Alarm, AlarmKind, EtcdMember, MemberStatus
from placement.metastore.etcd.maintenance import KeyValueHash
from placement.runtime.clock import SystemClock
from tests.support.doubles.fake_clock import FakeClock
from tests.support.doubles.machine_commands import error_of, fake_etcd
from tests.support.doubles.machine_directories import first_machine

GOOD, BAD, WORSE = (KeyValueHash(number, 100, 50) for number in (1, 2, 3))
GIB = 1 << 30


def member(number, **changes):
    status = MemberStatus(
        id=number,
        name=f"m{number}",
        address=f"m{number}:9104",
        peer_urls=(f"https://m{number}:9105",),
        reachable=True,
        has_leader=True,
        version="3.6.18",
        revision=100,
        quota_bytes=8 * GIB,
    )
    return replace(status, **changes)


class FakeEtcd:
    """A fake etcd that records the requested changes."""

    def __init__(self, members, hashes=None):
        self.members, self.hashes, self.changes = members, hashes or {}, []
        self.maintenance = self.member_api = self
        self.hashed = []

    async def statuses(self):
        return self.members

    all = statuses

    async def hash_kv(self, address, _revision):
        self.hashed.append(address[:2])
        return self.hashes.get(address[:2], GOOD)

    async def remove(self, member_id):
        self.changes.append(f"remove m{member_id}")

    def stop(self):
        self.changes.append("stop")

    async def defragment(self, address):
        self.changes.append(f"defragment {address[:2]}")

    async def is_compacting(self):
        return "compact" in self.changes

    async def compact(self, _revision):
        self.changes.append("compact")

    async def raise_alarm(self, alarm):
        self.changes.append(f"raise {alarm.kind}")

    async def disarm(self, alarm):
        self.changes.append(f"disarm {alarm.kind}")


def test_member_is_declared_corrupt_only_by_a_majority_of_all_voters():
    lagging, ahead = BAD._replace(compact_revision=40), BAD._replace(compact_revision=60)
    for hashes, voters, majority, outliers, disputed in (
        ((GOOD, GOOD, BAD), 3, {0, 1}, {2}, False),
        ((GOOD, GOOD, lagging), 3, {0, 1}, set(), False),
        ((GOOD, GOOD, ahead), 3, {0, 1}, {2}, False),
        ((GOOD, BAD), 3, set(), set(), True),
        ((GOOD, lagging), 3, set(), set(), False),
        ((GOOD, BAD, WORSE), 3, set(), set(), True),
        ((GOOD, GOOD, BAD), 5, set(), set(), True),
        ((), 3, set(), set(), False),
    ):
        result = decide_by_majority(dict(enumerate(hashes)), voters)
        assert result[:3] == (frozenset(majority), frozenset(outliers), disputed), hashes


def test_only_crashes_that_new_data_could_cure_are_counted():
    def fatal(error):
        entry = {"level": "fatal", "msg": "discovery failed", "error": error}
        return json.dumps(entry, separators=(",", ":"))

    for line, cause in (
        ("panic: freepages: failed to get all reachable pages", ExitCause.DATA),
        (fatal("walpb: crc mismatch"), ExitCause.DATA),
        (fatal("8e9e05c52164694d found data inconsistency with peers"), ExitCause.MISMATCH),
        (fatal("listen tcp 10.0.0.1:9105: bind: address already in use"), ExitCause.OTHER),
        (fatal("listen tcp 10.0.0.1:9105: bind: cannot assign requested address"), ExitCause.OTHER),
        (fatal("write member/wal/0.tmp: no space left on device"), ExitCause.OTHER),
        ("fatal error: runtime: out of memory", ExitCause.OTHER),
        ("flag provided but not defined: -feature-gates", ExitCause.OTHER),
    ):
        record = record_exit(CrashRecord(ExitCause.DATA, "", 2), fatal_reason(line))
        assert (record.cause, record.count == 3) == (cause, cause is ExitCause.DATA), line


OFFLINE = {"reachable": False, "has_leader": False, "version": ""}


@pytest.mark.parametrize(
    ("case", "advice"),
    [
        ({}, ""),
        ({"third": OFFLINE}, "a majority of the members is online and agrees"),
        ({"hashes": {"m3": BAD}}, "a majority of the members is online and agrees"),
        ({"more": [member(4, learner=True)]}, "Waiting for another member"),
        ({"version": "3.5.28"}, "cannot join a cluster that runs etcd 3.6.18"),
        ({"own": {"peer_urls": ("https://elsewhere:9105",)}}, "another address"),
        ({"own": {"learner": True}}, "crashed with a new copy"),
        ({"free_bytes": 1 << 20}, "no room for a second copy"),
    ],
)
def test_a_crashing_member_is_removed_only_if_that_is_safe_and_helps(
    tmp_path, monkeypatch, case, advice
):
    disk = SimpleNamespace(free=case.get("free_bytes", GIB))
    monkeypatch.setattr("shutil.disk_usage", lambda _: disk)
    directory = MachineDirectory(tmp_path)
    (directory.etcd_data / "member").mkdir(parents=True)
    program = fake_etcd(directory.etcd_data, case.get("version", "3.6.18"))
    settings = MachineSettings(name="m1", address="m1", drives=[], etcd_program=program)
    members = [
        member(1, **OFFLINE, **case.get("own", {})),
        member(2, leader=True),
        member(3, **case.get("third", {})),
        *case.get("more", ()),
    ]
    etcd: Any = FakeEtcd(members, case.get("hashes"))
    write_crashes(directory, CrashRecord(ExitCause.DATA, "panic: before the restart", 5))
    repair = MemberRepair(directory, settings, etcd, SystemClock(), etcd.stop)
    asyncio.run(repair.check(members))
    assert etcd.changes == []

    write_crashes(directory, CrashRecord(ExitCause.DATA, "panic: bad page", 8))
    if advice:
        with pytest.raises(OperationFailed, match=advice):
            asyncio.run(repair.check(members))
    else:
        asyncio.run(repair.check(members))
    assert etcd.changes == ([] if advice else ["remove m1"])


@pytest.mark.parametrize(
    ("cause", "seconds", "obstacle", "is_removed"),
    [
        (ExitCause.MISMATCH, 30, "", True),
        (ExitCause.OTHER, 30, "", False),
        (ExitCause.OTHER, 600, "", True),
        (ExitCause.MISMATCH, 600, "verified", False),
        (ExitCause.MISMATCH, 600, "restarted", False),
        (ExitCause.MISMATCH, 600, "no leader", False),
    ],
)
def test_a_member_that_runs_but_never_responds_is_removed(
    tmp_path, monkeypatch, cause, seconds, obstacle, is_removed
):
    monkeypatch.setattr("shutil.disk_usage", lambda _: SimpleNamespace(free=GIB))
    directory, clock = MachineDirectory(tmp_path), FakeClock()
    (directory.etcd_data / "member").mkdir(parents=True)
    program = fake_etcd(directory.etcd_data, "3.6.18")
    settings = MachineSettings(name="m1", address="m1", drives=[], etcd_program=program)
    members = [member(1, **OFFLINE), member(2, leader=True), member(3)]
    etcd: Any = FakeEtcd(members)
    write_crashes(directory, CrashRecord(cause))
    closures = [b"1", b"2" if obstacle == "restarted" else b"1"]
    monkeypatch.setattr(
        ClientGate,
        "current_block_id",
        lambda _: None if obstacle == "verified" else closures.pop(0),
    )
    repair = MemberRepair(directory, settings, etcd, clock, etcd.stop)
    asyncio.run(repair.check(members[:1] if obstacle == "no leader" else members))
    clock.seconds += seconds
    asyncio.run(repair.check(members))
    assert etcd.changes == (["remove m1"] if is_removed else [])


@pytest.mark.parametrize("own", [{"leader": True}, OFFLINE])
def test_a_leader_from_another_history_is_stopped_because_it_cannot_commit_its_removal(
    tmp_path, monkeypatch, own
):
    monkeypatch.setattr("shutil.disk_usage", lambda _: SimpleNamespace(free=GIB))
    monkeypatch.setattr(ClientGate, "current_block_id", lambda _: b"1")
    directory, clock = MachineDirectory(tmp_path), FakeClock()
    program = fake_etcd(tmp_path, "3.6.18")
    settings = MachineSettings(name="m1", address="m1", drives=[], etcd_program=program)
    members = [member(1, **own), member(2), member(3)]
    etcd: Any = FakeEtcd(members, {"m1": BAD})
    etcd.all = AsyncMock(side_effect=MetastoreUnavailable("this leader serves no read either"))
    repair = MemberRepair(directory, settings, etcd, clock, etcd.stop)
    for _ in range(4):
        asyncio.run(repair.check(members))
        clock.seconds += 120
    assert etcd.changes == ["stop"]


@pytest.mark.parametrize(
    ("count", "hashes", "hashed", "changes"),
    [
        (3, {}, "m3 m2", ["open"]),
        (5, {}, "m3 m2 m4", ["open"]),
        (3, {"m2": BAD}, "m3 m2 m1 m2 m3", ["open"]),
        (3, {"m3": BAD}, "m3 m2 m1 m2 m3", []),
    ],
)
def test_a_restart_pauses_all_members_only_if_some_differ(
    tmp_path, monkeypatch, count, hashes, hashed, changes
):
    members = [member(number, leader=number == 1) for number in range(1, count + 1)]
    etcd: Any = FakeEtcd(members, hashes)
    monkeypatch.setattr(ClientGate, "current_block_id", lambda _: b"1")
    monkeypatch.setattr(ClientGate, "open", lambda _: etcd.changes.append("open"))
    settings = MachineSettings(name="m3", address="m3", drives=[])
    repair = MemberRepair(MachineDirectory(tmp_path), settings, etcd, FakeClock(), etcd.stop)
    for _ in range(2):
        asyncio.run(repair.check(members))
    assert (etcd.hashed, etcd.changes) == (hashed.split(), changes)


@pytest.mark.parametrize(("size_mib", "is_checked"), [(20, True), (100, False)])
def test_etcd_hashes_only_a_small_database_at_its_start(tmp_path, size_mib, is_checked):
    directory, program = MachineDirectory(tmp_path / "state"), fake_etcd(tmp_path, "3.6.18")
    settings = MachineSettings(name="m1", address="127.0.0.1", drives=[], etcd_program=program)
    directory.create()
    create_cluster(directory, settings, None)
    database = directory.etcd_data / "member" / "snap" / "db"
    database.parent.mkdir(parents=True)
    database.touch()
    os.truncate(database, size_mib << 20)
    command = _prepare_member_start(directory, settings, directory.state(), CrashRecord())
    assert ("InitialCorruptCheck=true" in " ".join(command)) == is_checked
    assert "--corrupt-check-time" not in " ".join(command), "that check pauses the leader"


@pytest.mark.parametrize(
    ("count", "leader", "hashes", "changes"),
    [
        (2, 1, {"m1": BAD}, ["raise CORRUPT", "remove m9"]),
        (3, 1, {"m1": BAD}, ["raise CORRUPT", "remove m9"]),
        (3, 1, {"m2": BAD}, ["raise CORRUPT", "remove m9"]),
        (3, 1, {"m1": BAD._replace(compact_revision=40)}, ["remove m9"]),
        (3, None, {}, ["remove m9"]),
    ],
)
async def test_a_learner_withdraws_unless_the_leader_is_verified(count, leader, hashes, changes):
    members = [member(number, leader=number == leader) for number in range(1, count + 1)]
    etcd: Any = FakeEtcd([*members, member(9, learner=True)], hashes)
    clock = FakeClock()
    admission = MemberAdmission(etcd, clock)
    with pytest.raises(OperationFailed):
        await admission.verify_leader(9)
    assert etcd.changes == changes
    with pytest.raises(OperationFailed):
        admission.require_ready(members)
    clock.seconds += 1
    admission.require_ready(members)
    with pytest.raises(OperationFailed):
        admission.require_ready([member(1, alarms=(Alarm(AlarmKind.CORRUPT, 0),))])


@pytest.mark.parametrize(("is_damaged", "rank"), [(True, 0), (False, 0), (False, 2)])
async def test_a_spare_removes_an_offline_member_only_if_the_others_agree(
    tmp_path, monkeypatch, is_damaged, rank
):
    """The offline member is the only one that can settle their dispute."""
    machines = {
        f"m{n}": MachineRecord(name=f"m{n}", address="", drives=1, etcd_peer_url=f"m{n}:9105")
        for n in range(1, 8)
    }
    statuses = [member(1, leader=True), member(2), member(3, reachable=False, has_leader=False)]
    etcd: Any = FakeEtcd(statuses, {"m1": BAD} if is_damaged else {})
    members = [EtcdMember(n, f"m{n}", (f"m{n}:9105",), (), False) for n in (1, 2, 3)]
    etcd.all = AsyncMock(return_value=members)
    etcd.add_learner = AsyncMock(side_effect=OperationFailed("too many learners"))
    directory, settings = first_machine(tmp_path)
    state, clock = StateFile(directory), FakeClock()
    state.update(etcd=None)
    monkeypatch.setattr(etcd_program, "read_etcd_version", lambda _: "3.6.18")
    monkeypatch.setattr("ops.machine.agent.SystemClock", lambda: clock)
    monkeypatch.setattr(Agent, "_lost_machines", lambda *_: {"m3"})
    agent = Agent(directory, settings, state, etcd, etcd, b"")
    for _ in range(rank + 1):
        assert not etcd.hashed, "spares must not all pause the members at once"
        with pytest.raises(OperationFailed):
            await agent._reconcile_etcd_member(machines[f"m{4 + rank}"], machines)
        clock.seconds += 30
    assert etcd.changes == ["raise CORRUPT" if is_damaged else "remove m3"]


async def test_a_removal_that_etcd_rejects_does_not_keep_the_members_paused():
    members = [member(1, leader=True), member(2), member(3, **OFFLINE)]
    etcd: Any = FakeEtcd(members)
    admission = MemberAdmission(etcd, clock := FakeClock())
    comparisons = 0
    for _ in range(600):
        with contextlib.suppress(OperationFailed):
            admission.require_ready(members)
            await admission.verify_before_removal(rank=0)
            comparisons += 1
        clock.seconds += 1
    assert 10 <= comparisons <= 20
    with pytest.raises(OperationFailed, match="last attempt to join etcd failed"):
        admission.require_ready(members)
    admission.record_no_removal_due()
    admission.require_ready(members[:2])


def maintain(name, members, turns=6):
    etcd: Any = FakeEtcd(members)
    space = SpaceMaintenance(name, etcd, SystemClock())
    for _ in range(turns):
        asyncio.run(space.check(members))
    return etcd.changes


def test_the_leader_defragments_one_member_at_a_time_and_itself_last():
    sparse = {"size_bytes": 2 * GIB, "in_use_bytes": GIB // 2}
    members = [member(1, leader=True, **sparse), member(2, **sparse), member(3, **sparse)]
    assert maintain("m1", members) == ["defragment m2", "defragment m3", "defragment m1"]
    assert maintain("m2", members) == []
    assert maintain("m1", [*members[:2], member(3, **OFFLINE)]) == []
    assert maintain("m1", [replace(one, in_use_bytes=GIB + 1) for one in members]) == []


def test_an_emergency_compaction_waits_for_the_running_one():
    members = [member(1, leader=True, in_use_bytes=8 * GIB)]
    etcd: Any = FakeEtcd(members)
    space = SpaceMaintenance("m1", etcd, clock := FakeClock())
    for _ in range(4):
        asyncio.run(space.check(members))
        clock.seconds += 60
    assert etcd.changes == ["compact"]


def test_the_space_alarm_is_cleared_only_when_there_is_room():
    full = member(1, leader=True, alarms=(Alarm(AlarmKind.NOSPACE, 1),), size_bytes=8 * GIB)
    assert maintain("m1", [full], turns=3) == ["compact", "defragment m1"]
    with pytest.raises(OperationFailed, match="--etcd-quota"):
        maintain("m1", [full])
    assert maintain("m1", [replace(full, quota_bytes=9 * GIB)], turns=2) == ["disarm NOSPACE"]


@pytest.mark.parametrize("error_years", [1, -20])
def test_a_gate_that_was_closed_with_a_wrong_clock_gets_a_valid_certificate(tmp_path, error_years):
    directory, now_ns = MachineDirectory(tmp_path), SystemClock().now_ns()
    directory.create()
    create_cluster(directory, MachineSettings(name="m1", address="127.0.0.1", drives=[]), None)
    gate = ClientGate(directory)
    gate.close(now_ns + error_years * 365 * 86_400 * 10**9)
    gate.close_if_damaged(now_ns)
    closure = gate.current_block_id()
    assert closure is not None, "the member is still unverified"
    issued = x509.load_pem_x509_certificate(closure)
    assert issued.not_valid_before_utc.timestamp() < now_ns / 1e9
    assert issued.not_valid_after_utc.timestamp() > now_ns / 1e9
    gate.close_if_damaged(now_ns)
    assert gate.current_block_id() == closure


def test_unusable_quota_is_rejected(tmp_path):
    directory = MachineDirectory(tmp_path)
    directory.create()
    create_cluster(directory, MachineSettings(name="m1", address="127.0.0.1", drives=[]), None)
    database = directory.etcd_data / "member" / "snap" / "db"
    database.parent.mkdir(parents=True)
    database.touch()
    os.truncate(database, 100 << 20)
    for size, words in (
        ("much", "not a size"),
        ("8", "between 4MiB"),
        ("8MiB", "already has 100 MiB"),
    ):
        assert words in error_of("up", "--foreground", "--dir", str(tmp_path), "--etcd-quota", size)


def test_etcd_before_3_5_is_rejected_even_for_a_trial(tmp_path):
    for version in ("3.3.25", "3.4.42"):
        with pytest.raises(ConfigError, match="too old"):
            find_etcd(fake_etcd(tmp_path, version), accept_faulty=True)


def test_a_mismatch_names_a_version_that_the_cluster_accepts():
    assert "etcd-v3.7.2-linux" in describe_version_mismatch("3.6.18", "3.7.2")
    assert "etcd-v3.5.28-linux" in describe_version_mismatch("3.7.2", "3.5.1")
    assert (
        describe_version_mismatch("3.6.9", "3.6.18")
        == describe_version_mismatch("3.6.18", "3.5.28")
        == ""
    )


def test_etcd_does_not_inherit_proxy_settings():
    given = {"HTTPS_PROXY": "p", "http_proxy": "p", "ETCD_NAME": "n", "PATH": "/bin"}
    assert etcd_environment(given) == {"PATH": "/bin"}


@pytest.mark.parametrize("uid", [0, 1000])
def test_the_install_steps_verify_the_checksum_and_need_no_sudo(tmp_path, monkeypatch, uid):
    handler = partial(http.server.SimpleHTTPRequestHandler, directory=tmp_path)
    server = http.server.HTTPServer(("127.0.0.1", 0), handler)
    threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
    with monkeypatch.context() as patch:
        patch.setattr(etcd_program, "RELEASES_URL", f"http://127.0.0.1:{server.server_port}")
        patch.setattr(os, "geteuid", lambda: uid)
        steps = install_steps("3.6.18").replace("/usr/local", str(tmp_path / ".local"))
    script, _, last_line = steps.rpartition("\n")
    assert "sudo" not in script
    assert last_line.endswith("~/.local/bin/etcd" if uid else f"{tmp_path}/.local/bin/etcd")
    release = re.findall(r"tar xzf (\S+)\.tar\.gz", script)[0]
    archive = tmp_path / "v3.6.18" / f"{release}.tar.gz"
    archive.parent.mkdir()
    with tarfile.open(archive, "w:gz") as tar:
        for name in ("etcd", "etcdctl"):
            tar.add(fake_etcd(tmp_path, "3.6.18"), f"{release}/{name}")
    other = f"{'0' * 64}  etcd-v3.6.18-darwin-arm64.zip\n"

    def install(sums):
        archive.with_name("SHA256SUMS").write_text(other + sums)
        environment = {"PATH": os.defpath, "HOME": str(tmp_path), "TMPDIR": str(tmp_path)}
        subprocess.run(["/bin/sh", "-c", script], env=environment, capture_output=True, check=False)
        return sorted(path.name for path in tmp_path.glob(".local/bin/*"))

    try:
        assert install("") == install(f"{'0' * 64}  {archive.name}\n") == []
        digest = hashlib.sha256(archive.read_bytes()).hexdigest()
        assert install(f"{digest}  {archive.name}\n") == ["etcd", "etcdctl"]
    finally:
        server.shutdown()
        server.server_close()
