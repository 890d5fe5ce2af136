"""`ostraka up` moves the data of a removed etcd member aside and detects lost data."""

import asyncio
import shutil
import subprocess
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from ops.errors import OperationFailed
from ops.machine import agent
from ops.machine import directory as machine_folder
from ops.machine.children import Machine
from ops.machine.commands import etcd_command
from ops.machine.directory import MachineDirectory, StateFile
from ops.machine.etcd.admission import revoke_unused_admission
from ops.machine.set_up import bootstrap_etcd
from placement.membership.records import MachineRecord
from placement.metastore.etcd import EtcdMember, MemberStatus
from placement.runtime.clock import SystemClock
from tests.support.doubles.machine_directories import first_machine
from tests.support.doubles.memory_metastore import MemoryMetastore
from tests.support.local_cluster import etcd_binary


def put_etcd_data(directory: MachineDirectory, content: str) -> None:
    """Create the data directory as etcd does."""
    (directory.etcd_data / "member" / "wal").mkdir(parents=True)
    (directory.etcd_data / "member" / "wal" / "0-0.wal").touch()
    (directory.etcd_data / "member" / "db").write_text(content)


def test_only_the_data_of_the_last_removed_member_is_kept(tmp_path: Path) -> None:
    directory, settings = first_machine(tmp_path)
    metastore: Any = MemoryMetastore(SystemClock())
    keeping = agent.Agent(directory, settings, StateFile(directory), metastore, metastore, b"")
    (directory.path / "etcd.removed-1").mkdir()  # the location used by early releases
    for number in (1, 2):
        put_etcd_data(directory, str(number))
        keeping._archive_etcd_data()
        assert not directory.has_etcd_data()
        (removed,) = directory.path.rglob("*removed-*")
        assert (removed / "db").read_text() == str(number)


def test_new_cluster_discards_the_data_of_an_interrupted_attempt(tmp_path: Path) -> None:
    """A killed `up --restore` may have written all keys, and a retry needs an empty etcd."""
    directory, settings = first_machine(tmp_path)
    put_etcd_data(directory, "all keys")
    bootstrap_etcd(directory, settings)
    assert not directory.has_etcd_data()
    (removed,) = directory.etcd_data.iterdir()
    assert (removed / "db").read_text() == "all keys"


def test_member_with_missing_data_does_not_start_an_empty_cluster(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The disk may be unmounted, or an operator may have deleted damaged data."""
    directory, settings = first_machine(tmp_path)
    metastore: Any = MemoryMetastore(SystemClock())
    here = agent.Agent(directory, settings, StateFile(directory), metastore, metastore, b"")
    machine = Machine(directory, settings)
    assert here._can_run_etcd_member()  # a member that has not run yet
    assert "etcd" in machine._wanted_programs()
    put_etcd_data(directory, "all keys")
    assert here._can_run_etcd_member()
    assert "etcd" in machine._wanted_programs()
    shutil.rmtree(directory.etcd_data / "member" / "wal")
    assert not here._can_run_etcd_member()
    assert "etcd" not in machine._wanted_programs()
    assert "no other machine has a copy. Put it back or mount its disk" in capsys.readouterr().err
    assert "etcd" not in machine._wanted_programs()
    assert not capsys.readouterr().err
    directory.archive_etcd_data(0)
    put_etcd_data(directory, "all keys")
    assert "etcd" in machine._wanted_programs()


def test_etcd_keeps_running_without_its_data_while_others_may_need_it(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    directory, settings = first_machine(tmp_path)
    begun = directory.state()
    assert begun.etcd is not None
    etcd = msgspec.structs.replace(begun.etcd, has_run=True)
    directory.write_state(msgspec.structs.replace(begun, etcd=etcd))
    machine = Machine(directory, settings)
    running: Any = SimpleNamespace(process=object())
    machine._supervisor._states["etcd"] = running
    assert "etcd" in machine._wanted_programs()
    assert "`ostraka admin backup create FILE` now" in capsys.readouterr().err
    running.process = None
    assert "etcd" not in machine._wanted_programs()
    assert "`ostraka up --restore FILE" in capsys.readouterr().err


def test_a_founder_whose_data_is_moved_while_it_restarts_founds_no_second_cluster(tmp_path) -> None:
    """The agent moves a removed member's data aside, while the supervisor may be restarting it."""
    directory, settings = first_machine(tmp_path)
    settings = msgspec.structs.replace(settings, etcd_program=etcd_binary(), address="127.250.0.9")
    members = f"{settings.name}={settings.etcd_url('etcd peers')}"
    founder = machine_folder.EtcdBootstrap(state="new", members=members, has_run=True)
    command = etcd_command(directory, settings, machine_folder.MachineState(etcd=founder))
    result = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert "cannot fetch cluster info" in result.stderr
    assert not directory.has_etcd_data()


@pytest.mark.parametrize(
    ("state", "has_data", "starts"),
    [("existing", False, False), ("existing", True, True), ("new", False, True)],
)
def test_a_learner_that_never_ran_is_admitted_again_after_a_restart(
    tmp_path, state, has_data, starts
):
    """The leader may have been damaged while this machine was off."""
    directory, settings = first_machine(tmp_path)
    StateFile(directory).update(etcd=machine_folder.EtcdBootstrap(state=state, members="m1=url"))
    if has_data:
        put_etcd_data(directory, "all keys")
    revoke_unused_admission(directory)
    assert ("etcd" in Machine(directory, settings)._wanted_programs()) == starts


def test_machine_waits_for_the_etcd_disk_to_be_mounted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The member is not replaced during the wait, or it would return as an unknown member."""
    changes: list[str] = []
    own = MachineRecord(
        name="m1", address="127.0.0.1", drives=1, etcd_peer_url="https://127.0.0.1:9105"
    )
    members = [
        EtcdMember(
            n, f"m{n}", (f"https://127.0.0.{n}:9105",), (f"https://127.0.0.{n}:9104",), False
        )
        for n in (1, 2, 3)
    ]

    class Api:
        async def all(self) -> list[EtcdMember]:
            return members

        async def statuses(self) -> list[Any]:
            return [MemberStatus(id=2, name="m2", address="m2:9104", leader=True)]

        async def remove(self, number: int) -> None:
            changes.append(f"remove {number}")

        async def add_learner(self, url: str) -> list[EtcdMember]:
            changes.append(f"add {url}")
            return members

    class Store(MemoryMetastore):
        member_api = maintenance = Api()

    directory, settings = first_machine(tmp_path)
    monkeypatch.setattr("ops.machine.etcd.program.read_etcd_version", lambda _: "3.6.18")
    store: Any = Store(SystemClock())
    here = agent.Agent(directory, settings, StateFile(directory), store, store, b"")
    put_etcd_data(directory, "all keys")
    assert not asyncio.run(here._reconcile_etcd_member(own, {"m1": own}))
    shutil.rmtree(directory.etcd_data / "member")
    monkeypatch.setattr(machine_folder, "find_missing_mount", lambda _: "/etcd")
    with pytest.raises(OperationFailed, match="/etcd is not mounted"):
        asyncio.run(here._reconcile_etcd_member(own, {"m1": own}))
    assert "etcd" not in Machine(directory, settings)._wanted_programs()
    assert "/etcd is not mounted" in capsys.readouterr().err
    assert not changes
    monkeypatch.setattr(machine_folder, "find_missing_mount", lambda _: None)
    assert asyncio.run(here._reconcile_etcd_member(own, {"m1": own}))
    assert changes == ["remove 1", "add https://127.0.0.1:9105"]
    assert here._can_run_etcd_member()  # the new member, which has not run yet
