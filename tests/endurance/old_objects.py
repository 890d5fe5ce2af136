"""The small objects with which a run starts. They never change, and every tenth is encrypted."""

import json
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

from tests.bench._flood import encode_request, send_each
from tests.bench._load import Signer, Target, request
from tests.bench.large.objects import CONNECTIONS, body_of, key_of
from tests.endurance.client import Client, Location
from tests.endurance.cluster import OLD, Cluster
from tests.endurance.journal import Journal
from tests.support.machines import Machine

READERS = 12
_ENCRYPTED = {"x-amz-server-side-encryption": "AES256"}


class OldObjects(Client):
    """Writes the objects before the load, and reads random ones during it."""

    pause_seconds = 0.2

    def __init__(self, count: int, seed: int, cluster: Cluster, journal: Journal) -> None:
        super().__init__("old", seed, cluster, journal)
        self.count = count

    def fill(self) -> None:
        target = self._endpoint_of(self.cluster.first)
        requests = (
            encode_request(target, "PUT", _path_of(n), "", body_of(n), {} if n % 10 else _ENCRYPTED)
            for n in range(self.count)
        )
        statuses = send_each(target.endpoint, requests, CONNECTIONS)
        assert statuses == {200: self.count}, f"the writes of the old objects returned {statuses}"

    def step(self) -> None:
        number = self.chance.randrange(self.count)
        self._compare(number, self.download(Location(OLD, key_of(number))))
        self.journal.count("reads of old objects")

    def read_each_once(self, machines: Sequence[Machine]) -> None:
        """Divide the objects among the gateways. A failed read ends the run."""

        def read_share(first: int) -> None:
            target = self._endpoint_of(machines[first % len(machines)])
            with closing(target.connect()) as connection:
                for number in range(first, self.count, READERS):
                    body = request(connection, Signer(target), "GET", _path_of(number))
                    self._compare(number, body)

        with ThreadPoolExecutor(READERS) as pool:
            list(pool.map(read_share, range(READERS)))

    def _compare(self, number: int, body: bytes | None) -> None:
        if body != body_of(number):
            self.journal.count("mismatches")
            self.journal.report_problem(f"{_path_of(number)} is missing or has wrong bytes")

    def _endpoint_of(self, machine: Machine) -> Target:
        return Target(machine.url, **json.loads(self.cluster.user_credentials.read_text()))


def _path_of(number: int) -> str:
    return f"/{OLD.name}/{key_of(number)}"
