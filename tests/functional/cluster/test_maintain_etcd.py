"""`ostraka maintain-etcd` maintains an etcd that `ostraka up` does not run."""

import asyncio
import json
import os
import signal
import subprocess
from contextlib import ExitStack

import pytest

from placement.membership.machines import read_member_machines
from placement.membership.records import join_cluster
from placement.metastore.etcd import EtcdOptions, open_etcd
from placement.runtime.clock import SystemRandomness
from placement.runtime.tls import TlsFiles
from tests.functional.etcd_faults import etcdctl_binary
from tests.support import warm_start
from tests.support.etcd_operator import write_certificates
from tests.support.etcd_process import EtcdCluster
from tests.support.waiting import eventually

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]
QUOTA_BYTES = 4 << 20
QUICK = {
    "ops.machine.etcd.maintenance.CHECK_INTERVAL_SECONDS": 0.2,
    "ops.machine.etcd.maintenance.REPORT_AFTER_SECONDS": 0.2,
}


class Rig:
    """An etcd with TLS and a small quota, and the processes that maintain it."""

    def __init__(self, directory, stack, size):
        write_certificates(directory)
        self._directory, self._stack = directory, stack
        self.etcd = EtcdCluster(
            size, tls=directory, arguments=[f"--quota-backend-bytes={QUOTA_BYTES}"]
        )
        stack.callback(self.etcd.close)
        self._log = directory / "log"

    @property
    def output(self):
        return self._log.read_text()

    def start(self, member, **variables):
        environment = {
            **os.environ,
            "OSTRAKA_ETCD": ",".join(self.etcd.endpoints),
            "OSTRAKA_ETCD_CA": str(self._directory / "ca.pem"),
            "OSTRAKA_ETCD_CERT": str(self._directory / "client.pem"),
            "OSTRAKA_ETCD_KEY": str(self._directory / "client.key"),
            **variables,
        }
        with self._log.open("a") as log:
            arguments = ["maintain-etcd", "--member", member]
            process = warm_start.start(arguments, environment, log.fileno(), log.fileno(), QUICK)
        self._stack.callback(process.kill)
        return process

    def call(self, function):
        """Call an asynchronous function with a client of etcd, and return its result."""
        files = [str(self._directory / name) for name in ("ca.pem", "client.pem", "client.key")]

        async def connect_and_call():
            store = await open_etcd(EtcdOptions(self.etcd.endpoints, files=TlsFiles(*files)))
            try:
                return await function(store)
            finally:
                await store.close()

        return asyncio.run(connect_and_call())

    def etcdctl(self, *words):
        """Return the command's JSON output, or None if it failed."""
        command = [etcdctl_binary(), f"--endpoints={','.join(self.etcd.endpoints)}", "-wjson"]
        command += ["--cacert=ca.pem", "--cert=client.pem", "--key=client.key", *words]
        result = subprocess.run(command, cwd=self._directory, capture_output=True, check=False)
        return None if result.returncode else json.loads(result.stdout)


@pytest.fixture
def new_rig(tmp_path):
    with ExitStack() as stack:
        yield lambda size: Rig(tmp_path, stack, size)


def test_a_full_etcd_is_compacted_defragmented_and_accepts_writes_again(new_rig):
    rig = new_rig(3)
    assert rig.etcdctl("put", "kept", "value")
    while rig.etcdctl("put", "filler", "x" * 120_000) or not rig.etcdctl("alarm", "list").get(
        "alarms"
    ):
        pass

    processes = [rig.start(member.name) for member in rig.etcd.members]

    eventually(lambda: "NOSPACE alarm is cleared" in rig.output, 120)
    eventually(lambda: bool(rig.etcdctl("put", "new", "value")), 60)
    sizes = [member["Status"]["dbSize"] for member in rig.etcdctl("endpoint", "status")]
    assert len(sizes) == 3
    assert max(sizes) < QUOTA_BYTES
    assert rig.etcdctl("get", "kept")["count"] == 1
    for process in processes:
        process.send_signal(signal.SIGTERM)
    assert [process.wait(60) for process in processes] == [0, 0, 0]


def test_the_machine_of_a_member_is_recorded_once_a_cluster_exists_and_follows_a_move(new_rig):
    rig = new_rig(1)
    process = rig.start("m0", POD_MACHINE="first")
    eventually(lambda: "maintaining etcd" in rig.output, 60)

    rig.call(lambda store: join_cluster(store, bytes(32), SystemRandomness()))
    eventually(lambda: rig.call(read_member_machines) == {"m0": "first"}, 60)

    process.kill()
    rig.start("m0", POD_MACHINE="second")
    eventually(lambda: rig.call(read_member_machines) == {"m0": "second"}, 60)


def test_a_wrong_member_name_and_an_unreachable_etcd_are_logged(new_rig):
    rig = new_rig(1)
    process = rig.start("misspelled")
    eventually(lambda: "no member misspelled. Set --member to one of m0" in rig.output, 60)

    rig.etcd.members[0].kill()
    eventually(lambda: "does not respond" in rig.output, 60)
    assert process.poll() is None
