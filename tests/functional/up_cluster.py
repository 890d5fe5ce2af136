"""A cluster of `ostraka up` that holds some objects, and that the tests of one file can share."""

import contextlib
import random
import shutil
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path

import pytest
from botocore.exceptions import BotoCoreError, ClientError

from ops.health.result import State
from tests.support.health_oracle import HealthOracle
from tests.support.machines import (
    START_SECONDS,
    Machine,
    killed_at_the_end,
    new_machines,
    start_cluster,
)
from tests.support.waiting import eventually

BUCKET = "kept"
SIZES = (900, 40_000, 1_200_000)
"""One for each way in which objects are stored: copies, shards in segments, shards in files."""


class Objects:
    """Writes objects through the gateways and checks that every gateway returns all of them."""

    def __init__(self, first: Machine) -> None:
        """Create the bucket, with one object of each size that is never overwritten."""
        self.credentials = Path(shutil.copy(first.state / "credentials.json", first.folder))
        self.bodies: dict[str, bytes] = {}
        self._chance = random.Random(1)
        first.client(self.credentials).create_bucket(Bucket=BUCKET)
        for size in SIZES:
            self.write(first, f"first-{size}", size)

    def write(self, machine: Machine, key: str, size: int) -> None:
        body = self._chance.randbytes(size)
        self.bodies.pop(key, None)  # after a failed write either value is right
        machine.client(self.credentials).put_object(Bucket=BUCKET, Key=key, Body=body)
        self.bodies[key] = body

    def read_all(self, machine: Machine) -> None:
        """Read every object through one gateway, without retries."""
        client = machine.client(self.credentials)
        for key, body in self.bodies.items():
            is_equal = client.get_object(Bucket=BUCKET, Key=key)["Body"].read() == body
            assert is_equal, f"{machine.name} returns other bytes for {key}"

    def check(self, machines: Sequence[Machine]) -> None:
        """Wait until each gateway accepts a write and returns every object, then check the status.

        A gateway may be unavailable at first, but no response may be wrong.
        """

        def serves(machine: Machine) -> bool:
            try:
                self.write(machine, "overwritten", SIZES[-1])
                self.read_all(machine)
            except ClientError as error:
                if error.response["ResponseMetadata"]["HTTPStatusCode"] != 503:
                    raise
                return False
            except BotoCoreError:
                return False
            return True

        for machine in machines:
            eventually(partial(serves, machine), START_SECONDS, f"{machine.name} does not serve")
        self.oracle(machines[0]).check(seconds=START_SECONDS)

    def oracle(self, machine: Machine) -> HealthOracle:
        return HealthOracle.of_machine(machine, self.credentials)

    def await_ok(self, machine: Machine) -> None:
        """Wait until a machine's status says, truthfully, that the next machine may be restarted."""
        self.oracle(machine).check(lambda health: health.state is State.OK, seconds=START_SECONDS)


class SharedCluster:
    """Lends one cluster of three machines to several tests, because a start takes 15 seconds."""

    def __init__(self, folders: pytest.TempPathFactory, constants: Mapping[str, float]) -> None:
        self._folders, self._constants = folders, constants
        self._stack = contextlib.ExitStack()
        self.machines: list[Machine] = []
        self.objects: Objects

    def lend(self, request: pytest.FixtureRequest) -> Iterator[list[Machine]]:
        """Yield the machines to one test, which must leave them running or call `close`.

        Each test begins in the state `ok`. The cluster of a failed test is not lent again.
        """
        if not self.machines:
            machines = new_machines(self._folders.mktemp("cluster"), 3)
            self._stack.enter_context(killed_at_the_end(machines))
            for machine in machines:
                machine.constants = dict(self._constants)
            start_cluster(machines)
            self.objects, self.machines = Objects(machines[0]), machines
        for machine in self.machines:
            machine.await_output("ready http://")
        self.objects.await_ok(self.machines[0])
        failures = request.session.testsfailed
        yield self.machines
        if request.session.testsfailed != failures:
            print_logs(self.machines)
            self.close()

    def close(self) -> None:
        """Kill the machines. The next test gets a new cluster."""
        self.machines = []
        self._stack.close()


def print_logs(machines: Sequence[Machine]) -> None:
    """Print the end of each machine's output, which pytest shows if the test has failed."""
    for machine in machines:
        if machine.log.exists():
            print(f"--- {machine.name}\n{machine.output[-3000:]}")
