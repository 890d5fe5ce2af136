"""Status reports a machine of `ostraka up` that has lost its place in the cluster."""

import shutil
import socket

import pytest
from msgspec.structs import replace

from ops.health.problems import Code
from ops.machine.directory import MachineDirectory
from tests.functional.etcd_faults import database_of, voter_ids
from tests.functional.moved_machines import await_moved, move, next_address
from tests.support.machines import START_SECONDS, Machine, killed_at_the_end
from tests.support.waiting import eventually

pytestmark = [pytest.mark.faults, pytest.mark.timeout(600)]


def test_state_is_degraded_until_a_replaced_etcd_member_votes(cluster, machines):
    first, _, third = machines
    delayed_etcd, go = third.folder / "delayed-etcd", third.folder / "go"
    delayed_etcd.write_text(
        "#!/bin/sh\n"
        f'until [ "$1" = --version ] || [ -e "{go}" ]; do sleep 0.2; done\n'
        f'exec "{third.etcd_program}" "$@"\n'
    )
    delayed_etcd.chmod(0o755)
    third.stop()
    shutil.rmtree(third.state / "etcd" / "member")
    third.up("--etcd-program", str(delayed_etcd))
    health = cluster.objects.oracle(first).check(
        lambda health: health.has(Code.ETCD_VOTERS_MISSING), seconds=START_SECONDS
    )
    assert health.state != "ok"
    go.touch()
    cluster.objects.await_ok(first)
    eventually(lambda: voter_ids(first).keys() == {"m1", "m2", "m3"}, START_SECONDS)


def is_listening(address):
    with socket.socket() as client:
        return client.connect_ex(address) == 0


def test_copy_at_a_machines_former_address_stays_out(cluster, machines, tmp_path):
    first, _, third = machines
    third.stop()
    copy = Machine(tmp_path / "copy", third.name, third.address)
    shutil.copytree(third.folder, copy.folder, dirs_exist_ok=True)
    directory = MachineDirectory(copy.state)
    settings = directory.settings()
    assert settings is not None
    directory.write_settings(replace(settings, drives=list(map(str, copy.drives))))
    move(third, next_address(third))
    await_moved(machines)
    modified_ns = database_of(copy).stat().st_mtime_ns
    with killed_at_the_end([copy]):
        copy.up(constants={"placement.membership.registrar.CONFLICT_REPORT_SECONDS": 0.0})
        eventually(lambda: directory.state().etcd is None, START_SECONDS)
        health = cluster.objects.oracle(first).check(
            lambda health: health.has(Code.NODE_NAME_CONFLICT), seconds=START_SECONDS
        )
        (values,) = [one.values for one in health.problems if one.code == Code.NODE_NAME_CONFLICT]
        assert values["owner"] == third.address
        assert values["newcomer"].startswith(f"{copy.address}:")
        assert "another process has registered" not in third.output
        keeper = (copy.address, settings.internal_port("keeper"))
        eventually(lambda: not is_listening(keeper), START_SECONDS, "the copy runs a keeper")
    assert database_of(copy).stat().st_mtime_ns == modified_ns, "the copy has started its etcd"
    cluster.objects.await_ok(first)
