"""Applies operator mistakes to a cluster of `ostraka up`, and then does what its status advises.

The state must never be `ok` while an acknowledged object is missing, until the operator has
confirmed the loss. In the end, every acknowledged object that the mistakes left enough shards of
must be readable. The sweep runs all the time and keeps nothing in quarantine.
"""

import shlex
import shutil
import time
from contextlib import closing

from botocore.exceptions import BotoCoreError, ClientError
from msgspec.structs import replace

from ops.health.problems import Code
from ops.health.result import State
from ops.machine.directory import MachineDirectory
from tests.functional.moved_machines import next_address
from tests.functional.recovery.cluster_mistake_cases import COPY_KINDS
from tests.functional.recovery.cluster_states import DATABASE, DRIVES, copy_sparse
from tests.functional.recovery.operator_mistakes import DATA_SHARDS, FAST_SWEEP, await_sweeps
from tests.functional.store_states import BUCKET, SIZES, read_objects
from tests.support import warm_start
from tests.support.health_oracle import HealthOracle
from tests.support.machines import START_SECONDS, Machine, killed_at_the_end
from tests.support.postgres_process import USER
from tests.support.store_process import CLEAN_ENVIRONMENT
from tests.support.waiting import eventually

SETTLE_SECONDS = 180.0
POLL_SECONDS = 1.0
LATE_SECONDS = 30.0
"""How long a late machine stays off if the others cannot take writes without it."""
HOLD_SECONDS = 5.0
"""The operator's delay in reacting to a hold, during which a faulty sweep would delete shards."""
CONSTANTS = {
    **FAST_SWEEP,
    "ops.keeper.gc.sweep.EVERY_SECONDS": 2.0,
    "ops.keeper.gc.sweep.POLL_SECONDS": 1.0,
    "ops.keeper.gc.sweep.GRACE_SECONDS": 2.0,
    "ops.machine.etcd.repair._UNRESPONSIVE_SECONDS_MAX": 20.0,
    "placement.membership.registrar.CONFLICT_REPORT_SECONDS": 2.0,
}
UNSETTLED = (
    Code.NODE_OFFLINE,
    Code.NODE_UNREACHABLE,
    Code.DRIVES_RECOVERING,
    Code.NO_KEEPER,
    Code.GATEWAYS_CONNECTING,
    Code.NOT_SCANNED_YET,
    Code.NO_GATEWAY,
    Code.ETCD_MEMBER_DOWN,
    Code.ETCD_VOTERS_MISSING,
)
"""Problems that must end automatically. The operator decides nothing about data before then."""


def run_case(states, case):
    """Run one case and return the recovery steps that it required."""
    runner = ClusterCaseRunner(states, case)
    with killed_at_the_end(runner.started):
        try:
            runner.run()
        except AssertionError as error:
            error.add_note(f"after {runner.steps}, in {case}")
            raise
    return runner.steps


class ClusterCaseRunner:
    """Runs one case. `held` has the objects that each drive's snapshot had, by its first path."""

    def __init__(self, states, case):
        self.states, self.case = states, case
        base = states.by_name["killed" if case.condition == "killed" else "stopped"]
        states.restore(base)
        self.machines = {machine.name: machine for machine in states.machines}
        self.started = list(states.machines)
        for machine in self.started:
            machine.constants = CONSTANTS
        self.acknowledged = dict(base.objects)
        self.held = dict.fromkeys(DRIVES, base.objects)
        self.destroyed = set()
        """The keys of the objects that the mistakes left too few shards of."""
        self.wiped = set()
        self.is_database_dropped = False
        self.steps = []

    # -- mistakes -------------------------------------------------------------------------------

    def restore(self, mistake):
        state = self.states.by_name[mistake.source]
        for part in mistake.parts:
            shutil.rmtree(self.states.live / part)
            copy_sparse(state.path / part, self.states.live / part)
            self.held |= {drive: state.objects for drive in DRIVES if drive.startswith(part)}

    def wipe_etcd(self, mistake):
        self.wiped = set(mistake.parts)
        for name in mistake.parts:
            shutil.rmtree(self.machines[name].state / "etcd" / "member")

    def empty(self, mistake):
        for drive in mistake.parts:
            shutil.rmtree(self.states.live / drive)
            (self.states.live / drive).mkdir()
            self.held[drive] = {}

    def swap(self, mistake):
        """Give each drive the mount point of the next one, which may be on another machine."""
        places = [self.states.live / drive for drive in mistake.parts]
        parked = [place.rename(place.with_suffix(".parked")) for place in places]
        for folder, place in zip(parked, places[1:] + places[:1], strict=True):
            folder.rename(place)

    def restore_database(self, mistake):
        snapshot = self.states.by_name[mistake.source].path / DATABASE
        self.states.postgres.primary.restore_data(snapshot)

    def drop_database(self, _):
        name, self.is_database_dropped = self.states.database_name, True
        self.states.postgres.primary.sql(
            f"DROP DATABASE {name} WITH (FORCE); CREATE DATABASE {name} OWNER {USER}"
        )

    def clone(self, mistake):
        """Start a copy of a machine at a new address, before or after the original starts."""
        original = self.machines[mistake.parts[0]]
        original.stop()
        clone = self._new_copy("clone", original, original.folder)
        copy_sparse(original.state, clone.state)
        directory = MachineDirectory(clone.state)
        settings = directory.settings()
        assert settings is not None
        directory.write_settings(replace(settings, drives=list(map(str, clone.drives))))
        if self.case.choice % 2:
            original.up().await_output("ready http://")
            self._await_refusal(clone.up("--address", clone.address), original.address)
            return
        clone.up("--address", clone.address).await_output("ready http://")
        self.machines[clone.name] = clone
        self._recover()
        original.up()
        health = self._oracle(clone).check(
            lambda now: now.has(Code.NODE_NAME_CONFLICT), seconds=SETTLE_SECONDS
        )
        advice = f"Stop the one at {original.address}:"
        assert any(advice in problem.message for problem in health.problems), health
        original.kill()
        self.steps.append("original stopped")

    def drill(self, mistake):
        """Restore a backup of one machine's drives elsewhere, with the cluster's own database."""
        original = self.machines[mistake.parts[0]]
        copy = self._new_copy("drill", original, self.states.by_name["hot"].path / original.name)
        copy.up("--restore", str(original.state / "cluster.key"), *self.states.database_options)
        if self.case.is_on_postgres:
            self._await_refusal(copy, "Use a separate database")
        else:
            copy.await_output("ostraka admin rebuild cluster")
            self._recover()
            copy.kill()

    def _new_copy(self, purpose, original, source):
        address = next_address(self.started[-1])
        copy = Machine(self.states.live / purpose, original.name, address)
        copy.constants = CONSTANTS
        self.started.append(copy)
        for drive in copy.drives:
            drive.rmdir()
            copy_sparse(source / drive.name, drive)
        return copy

    def _await_refusal(self, copy, advice):
        copy.await_output(advice)
        assert copy.process.wait(START_SECONDS) != 0, copy.output
        copy.process = None
        self.steps.append(f"{copy.folder.name} refused")

    # -- running a case ---------------------------------------------------------------------------

    def run(self):
        case = self.case
        mistakes = [mistake for mistake in case.mistakes if mistake.kind not in COPY_KINDS]
        if case.condition == "running":
            self._start(self.machines)
            self._recover()
            assert not self.steps, "a restart without any mistake needs the operator"
            touched = {part.partition("/")[0] for mistake in mistakes for part in mistake.parts}
            for name in sorted(self.machines.keys() & {case.late, *touched}):
                self.machines[name].kill()
        for mistake in mistakes:
            getattr(self, mistake.kind)(mistake)
        self.destroyed = {key for key in self.acknowledged if not self._has_enough_shards(key)}
        if case.late:
            self._start(self.machines.keys() - {case.late})
            self._write_without_the_late_machine()
        self._start(self.machines)
        health = self._recover()
        for mistake in case.mistakes:
            if mistake.kind in COPY_KINDS:
                getattr(self, mistake.kind)(mistake)
                health = self._recover()
        await_sweeps(self._running()[0], SETTLE_SECONDS)
        if health.state is State.OK:
            *_, observer, stopped = (self._running() * 3)[: self.case.choice + 2]
            self._oracle(observer).check_machine_can_stop(stopped.stop)
        else:
            self.steps.append("unreadable objects reported")
        lost = self._find_missing() - self.destroyed
        assert not lost, f"these acknowledged objects are lost: {sorted(lost)}"

    def _start(self, names):
        for name in sorted(names):
            if self.machines[name].process is None:
                self.machines[name].up()

    def _running(self):
        return [machine for machine in self.machines.values() if machine.process]

    def _oracle(self, machine):
        return HealthOracle.of_machine(machine, self.states.credentials)

    def _client(self):
        return closing(self._running()[0].client(self.states.credentials))

    def _write_without_the_late_machine(self):
        """Advance the history of the running machines, possibly beyond that of the late one."""
        written, deadline = 0, time.monotonic() + LATE_SECONDS
        with self._client() as s3:
            while time.monotonic() < deadline:
                key = f"later-{written % 6}"
                body = key.encode().ljust(SIZES[written % 2])
                try:
                    if written == self.case.later_writes:
                        s3.head_bucket(Bucket=BUCKET)
                        break
                    s3.put_object(Bucket=BUCKET, Key=key, Body=body)
                except BotoCoreError, ClientError:
                    time.sleep(POLL_SECONDS)
                else:
                    self.acknowledged[key] = body
                    written, deadline = written + 1, time.monotonic() + LATE_SECONDS
        self.steps.append(f"{written} later writes")

    # -- the operator -----------------------------------------------------------------------------

    def _recover(self):
        """Follow the advice of status until it is `ok` or only names objects that are beyond repair."""
        deadline = time.monotonic() + SETTLE_SECONDS
        while True:
            for machine in self._running():
                assert machine.process.poll() is None, f"{machine.name}: {machine.output[-600:]}"
            health = self._oracle(self._running()[0]).read_health()
            if not isinstance(health, str):
                if health.state is State.OK:
                    self._check_nothing_is_missing(health)
                if self._follow_advice(health):
                    assert len(self.steps) < 20, "the advice leads in circles"
                    deadline = time.monotonic() + SETTLE_SECONDS
                elif self._is_settled(health):
                    return health
            assert time.monotonic() < deadline, f"status names no way out: {_describe(health)}"
            time.sleep(POLL_SECONDS)

    def _follow_advice(self, health):
        """Take one step that status advises, and return False if there is none to take."""
        problems = {problem.code: problem for problem in health.problems}
        if len(self.wiped) > 1 and "`ostraka up --alone`" in _describe(health):
            self._continue_alone()
        elif self.is_database_dropped and "ostraka admin rebuild cluster" in _describe(health):
            self._rebuild_database()
        elif any(map(health.has, UNSETTLED)):
            return False
        elif problem := problems.get(Code.DRIVE_EMPTY):
            self._run_command(problem.command, problem.machine)
            self._await_end_of(problem)
        elif problem := problems.get(Code.DELETION_HELD):
            time.sleep(HOLD_SECONDS)
            self._run_command(problem.command)
            self._run_command(shlex.split(problem.values["confirm"]))
            self._await_end_of(problem)
        elif health.has(Code.DRIVE_NOT_FOUND) and (problem := problems.get(Code.DRIVES_OPTIONAL)):
            self._run_command(problem.command)
            self._await_end_of(problem)
        elif problem := problems.get(Code.SWEEP_HALTED):
            self._run_command(shlex.split(problem.values["restore"]))
            self._run_command(shlex.split(problem.values["resume"]))
            self._await_end_of(problem)
        else:
            return False
        return True

    def _await_end_of(self, problem):
        def has_ended():
            time.sleep(POLL_SECONDS)
            health = self._oracle(self._running()[0]).read_health()
            return not isinstance(health, str) and all(
                (other.code, other.command) != (problem.code, problem.command)
                for other in health.problems
            )

        eventually(has_ended, SETTLE_SECONDS, f"the advice does not end {problem.code}")

    def _continue_alone(self):
        for machine in self._running():
            machine.kill()
        (survivor,) = (self.machines[name] for name in self.machines.keys() - self.wiped)
        survivor.up("--alone").await_output("now has the only copy")
        for name in sorted(self.wiped):
            shutil.rmtree(self.machines[name].state)
            self.machines[name].up("--join", survivor.invite())
        self.wiped = set()
        self.steps.append("up --alone")

    def _rebuild_database(self):
        if self.case.condition == "running":
            for machine in self._running():
                machine.kill()
            self._start(self.machines)
        drives = [drive for drive in DRIVES if any((self.states.live / drive).iterdir())]
        options = ["--drive", str(self.states.live / drives[0]), "--drives", str(len(drives))]
        command = ["ostraka", "admin", "rebuild", "cluster", *options]
        self._run_command(command, drives[0].partition("/")[0])
        self.is_database_dropped = False

    def _run_command(self, command, name=""):
        machine = self.machines[name] if name else self._running()[0]
        environment = CLEAN_ENVIRONMENT | {"OSTRAKA_DIR": str(machine.state)}
        result = warm_start.run(command[1:], environment, SETTLE_SECONDS)
        assert result.returncode == 0, f"`{shlex.join(command)}` fails: {result.stderr}"
        self.steps.append(" ".join(command[2:4]))

    # -- checks -----------------------------------------------------------------------------------

    def _has_enough_shards(self, key):
        """Return whether an object survives. A small one has a copy on the intact machine."""
        body = self.acknowledged[key]
        holders = sum(objects.get(key) == body for objects in self.held.values())
        return len(body) == SIZES[0] or holders >= DATA_SHARDS

    def _is_settled(self, health):
        if health.state is State.OK:
            return True
        # Older metadata also lists objects that were deleted since, and whose shards are gone.
        may_lack_shards = self.destroyed or "rebuild confirm" in self.steps
        return (
            may_lack_shards
            and health.writes_work
            and health.has(Code.OBJECTS_UNREADABLE)
            and not any(map(health.has, UNSETTLED))
        )

    def _check_nothing_is_missing(self, health):
        accepted = self.destroyed if "rebuild confirm" in self.steps else set()
        missing = sorted(self._find_missing() - accepted)
        assert not missing, f"the state is ok without {missing}: {_describe(health)}"

    def _find_missing(self):
        self._running()[0].await_output("ready http://")
        with self._client() as s3:
            seen = read_objects(s3, self.acknowledged)
        written = [self.acknowledged, *(state.objects for state in self.states.by_name.values())]
        for key, body in seen.items():
            is_known = body is None or any(body == objects.get(key) for objects in written)
            assert is_known, f"{key} has content that was never written"
        return {key for key, body in self.acknowledged.items() if seen[key] != body}


def _describe(health):
    if isinstance(health, str):
        return health
    return "\n".join(f"{problem.code}: {problem.message}" for problem in health.problems)
