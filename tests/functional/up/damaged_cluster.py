"""A cluster of three machines, in which one machine's directory is damaged one file at a time."""

import asyncio
import json
import random
import re
import shutil
import tempfile
import time
from pathlib import Path

from botocore.exceptions import BotoCoreError, ClientError

from ops.machine.directory import MachineDirectory
from ops.machine.file_repair import repair_files
from ops.store.cluster_settings import open_cluster_store
from placement.errors import MetastoreUnavailable
from placement.runtime.clock import SystemClock, SystemRandomness
from tests.functional.damaged_store import RUNNING, Outcome
from tests.functional.etcd_faults import FREQUENT_CORRUPTION_CHECKS
from tests.functional.stored_files import damages
from tests.functional.up.machine_files import ETCD_KINDS, machine_files
from tests.support.health_oracle import HealthOracle
from tests.support.local_cluster import etcd_binary
from tests.support.machines import Machine, killed_at_the_end, new_machines, start_cluster
from tests.support.waiting import eventually

BUCKET = "kept"
HEAL_SECONDS = 120.0
RESTARTS_MAX = 8
"""More restarts of one machine's processes are a crash loop. etcd crashes a few times before it is replaced."""
CONSTANT_KINDS = ("settings", "cluster key", "credentials", "authority", "authority's key")
"""Files that must end up with the content that they had before the damage."""


class DamagedCluster:
    """The victim is the first machine, because only it has credentials.json and invitations."""

    def __init__(self, parent):
        self.machines: list[Machine] = []
        self._parent = parent
        self._chance = random.Random(1)

    def start(self):
        """Start a new cluster, keep an early copy of the victim's directory, and store some objects."""
        self.stop()
        self._folder = Path(tempfile.mkdtemp(dir=self._parent))
        self.machines = new_machines(self._folder, 3)
        self.victim = self.machines[0]
        self.credentials = self._folder / "credentials.json"
        self._older = self._folder / "older"
        self._objects: dict[str, bytes] = {}
        etcd = self._folder / "etcd"  # writes a snapshot file early, instead of after hours
        etcd.write_text(f'#!/bin/sh\nexec {etcd_binary()} "$@" --snapshot-count=200\n')
        etcd.chmod(0o755)
        for machine in self.machines:
            machine.etcd_program = str(etcd)
            # Only the periodic check finds damage to the database of a running member.
            machine.constants = dict(FREQUENT_CORRUPTION_CHECKS)
        start_cluster(self.machines)
        shutil.copy(self.victim.state / "credentials.json", self.credentials)
        self._clients = [machine.client(self.credentials) for machine in self.machines]
        self._clients[0].create_bucket(Bucket=BUCKET)
        shutil.copytree(self.victim.state, self._older, ignore=shutil.ignore_patterns("*.tmp"))
        for size_bytes in (0, 900, 40_000, 1_200_000):
            self._put(self._clients[0], size_bytes)

    def stop(self):
        with killed_at_the_end(self.machines):
            pass

    def damage_names(self, kind):
        """Return the names of the damages that apply to the victim's file of this kind."""
        self._prepare(kind)
        return list(damages(kind, self._file_of(kind), self.victim.state, self._older))

    def strike(self, kind, name, when):
        """Apply one damage and return its outcome, or None if it no longer applies to the file."""
        victim = self.victim
        self._prepare(kind)
        path = self._file_of(kind)
        names = damages(kind, path, victim.state, self._older)
        if name not in names:
            return None
        began, mark = time.monotonic(), len(victim.output)
        self._write_between_damages()
        if when != RUNNING:
            victim.kill()
            path, mark = self._file_of(kind), 0
        before = path.read_bytes()
        damages(kind, path, victim.state, self._older).get(name, names[name])(path)
        failure, output = "", ""
        try:
            if when == RUNNING:
                self.await_healthy()
                output = victim.output[mark:]
                assert kind in ETCD_KINDS or "starting it again" not in output, output
            # etcd reads most of its files only when it starts.
            if when != RUNNING or kind in ETCD_KINDS:
                victim.kill()
                victim.up()
                self.await_healthy()
                output += victim.output
            assert "Traceback" not in output, output
            assert output.count("starting it again") <= RESTARTS_MAX, output
            if kind.name in CONSTANT_KINDS:
                self._check_content(path, before)
            HealthOracle.of_machine(victim, self.credentials).check()
        except AssertionError as error:
            failure = f"{error}\n{victim.output[-3000:]}"
            self.start()  # the following cells need a healthy cluster
        reports = re.findall(r".*(?:is damaged|is missing|replacing).*", output)
        return Outcome("".join(reports[:1]), time.monotonic() - began, failure)

    def await_healthy(self):
        """Wait until the victim has healed and every gateway returns every object. No response may be wrong."""
        deadline = time.monotonic() + HEAL_SECONDS
        while problem := self._find_problem():
            assert time.monotonic() < deadline, problem
            time.sleep(0.5)

    def _find_problem(self):
        process = self.victim.process
        assert process is not None
        assert process.poll() is None, "the machine has stopped"
        errors = [self._read_all(client) for client in self._clients]
        if any(errors):
            return f"a gateway does not serve: {errors}"
        if "ready http://" not in self.victim.output:
            return "the machine is not ready"
        if problem := self._find_damaged_file() or asyncio.run(self._compare_members()):
            return problem
        # A member that wrongly counts as healthy may differ from the others only after a write.
        return self._try_write()

    def _find_damaged_file(self):
        """Run the repair on a copy, to see whether the machine has left anything to repair."""
        copy = self._folder / "inspected"
        shutil.rmtree(copy, ignore_errors=True)
        skipped = shutil.ignore_patterns("etcd", "*.tmp")
        try:
            shutil.copytree(self.victim.state, copy, symlinks=True, ignore=skipped)
        except shutil.Error as error:
            return f"a file is being replaced: {error}"
        folder = MachineDirectory(copy)
        reports: list[str] = []
        spares = [folder.spare, folder.endpoints_copy]
        before = [path.exists() and path.read_bytes() for path in spares]
        repair_files(folder, reports.append)
        if before != [path.read_bytes() for path in spares]:
            return "the spare copies are not up to date"
        return "".join(reports)

    async def _compare_members(self):
        """Require three voting members that accept new clients and hold the same keys and values."""
        settings = MachineDirectory(self.machines[1].state).cluster_settings()
        store = await open_cluster_store(settings, SystemClock(), SystemRandomness())
        try:
            members = await store.maintenance.statuses()
            if len(members) != 3 or any(m.error or m.learner or m.alarms for m in members):
                return f"etcd is not healthy: {members}"
            revision = min(member.revision for member in members)
            hashes = {await store.maintenance.hash_kv(m.address, revision) for m in members}
            return "" if len(hashes) == 1 else f"etcd's members differ: {hashes}"
        except MetastoreUnavailable as error:
            return str(error)
        finally:
            await store.close()

    def _read_all(self, client):
        """Return why the gateway is unavailable, or "". Raise AssertionError for a wrong response."""
        try:
            listed = {item["Key"] for item in client.list_objects_v2(Bucket=BUCKET)["Contents"]}
            assert listed >= self._objects.keys(), f"not listed: {self._objects.keys() - listed}"
            for key, body in self._objects.items():
                assert client.get_object(Bucket=BUCKET, Key=key)["Body"].read() == body, key
        except ClientError as error:
            if error.response["ResponseMetadata"]["HTTPStatusCode"] < 500:
                raise AssertionError(f"wrong response: {error}") from error
            return str(error)
        except BotoCoreError as error:
            return str(error)
        return ""

    def _try_write(self):
        try:
            self._put(self._clients[0], 100)
        except (ClientError, BotoCoreError) as error:
            return f"cannot write: {error}"
        return "".join(map(self._read_all, self._clients))

    def _write_between_damages(self):
        """etcd's periodic check can raise its alarm after the last damage has healed, until `up` clears it."""
        cleared_before = self._count_cleared_alarms()
        try:
            self._put(self._clients[0], 100)
        except ClientError as error:
            if error.response["Error"]["Code"] != "ServiceUnavailable":
                raise
            self.await_healthy()
            if self._count_cleared_alarms() == cleared_before:
                raise

    def _count_cleared_alarms(self):
        return sum(machine.output.count("CORRUPT alarm is cleared") for machine in self.machines)

    def _put(self, client, size_bytes):
        """Small objects overwrite each other, so that the number of objects to read stays small."""
        key = f"size-{size_bytes}-{self._chance.randrange(4)}"
        body = self._chance.randbytes(size_bytes)
        self._objects.pop(key, None)  # after a failed write either value is right
        client.put_object(Bucket=BUCKET, Key=key, Body=body)
        self._objects[key] = body

    def _prepare(self, kind):
        """Make sure that there is a file of this kind."""
        state = self.victim.state
        if not (state / "credentials.json").exists():
            shutil.copy(self.credentials, state)
            eventually(lambda: "credentials" in (state / "spare.json").read_text(), HEAL_SECONDS)
        if kind.create is not None:
            kind.create(state)
        if kind.name == "invitation":
            self.victim.invite()

        def exists():
            self._write_between_damages()  # etcd writes a snapshot after enough changes
            return any(path.stat().st_size for path in machine_files(state).get(kind, []))

        eventually(exists, HEAL_SECONDS, f"there is no {kind.name}")

    def _file_of(self, kind):
        """Return the newest file of this kind, which is the one in use."""
        return max(machine_files(self.victim.state)[kind], key=lambda path: path.stat().st_mtime_ns)

    def _check_content(self, path, before):
        if path.name == "credentials.json" and not path.exists():
            return  # the operator may delete it
        if path.suffix == ".json":
            assert json.loads(path.read_bytes()) == json.loads(before)
        else:
            assert path.read_bytes() == before
