"""Clients that race to append to a few logs, and the checks of what they read."""

import asyncio
from collections import defaultdict
from typing import TYPE_CHECKING

from gateway.metadata import keys
from ops.store.map_store import MapStore
from placement.cluster_map import EXTENDED_OBJECTS_FORMAT
from placement.metastore.interface import prefix_end
from tests.sim.client import Response
from tests.sim.model import InvariantViolation
from tests.sim.profiles import PROFILES
from tests.sim.workload import Client

if TYPE_CHECKING:
    from tests.sim.world import World

BUCKET = "logs"
LOGS = ("log0", "log1")
FIRST_SEED = 3_000_000
"""Lower seeds have no appends, so that the runs which detect mutations stay as they are."""
_REJECTIONS = frozenset({"InvalidWriteOffset", "NoSuchKey"})


def has_appends(seed: int) -> bool:
    return seed >= FIRST_SEED and seed // len(PROFILES) % 2 == 0


class AppendWorkload:
    """Appends to logs, and remembers at each offset what was acknowledged or may have been stored."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._acknowledged: dict[str, dict[int, bytes]] = defaultdict(dict)
        self._possible: dict[str, dict[int, list[bytes]]] = defaultdict(lambda: defaultdict(list))
        self._longest: dict[str, bytes] = defaultdict(bytes)
        self._tasks: list[asyncio.Future[None]] = []
        self._stopped = False
        self._client = Client(world, world.process("log-reader"))

    async def create_bucket(self) -> None:
        await MapStore(self._world.etcd.store).raise_stored_format(EXTENDED_OBJECTS_FORMAT)
        assert (await self._client.send("PUT", f"/{BUCKET}")).status == 200
        await asyncio.sleep(2.0)  # for the gateways to see the new map

    async def start(self) -> None:
        await self.create_bucket()
        for number in range(3):
            client = Client(self._world, self._world.process(f"appender{number}"))
            self._tasks.append(asyncio.ensure_future(self._work(client)))

    async def _work(self, client: Client) -> None:
        while not self._stopped:
            await asyncio.sleep(client.random.uniform(0.0, 1.5))
            key, turn = client.random.choice(LOGS), client.random.random()
            if turn < 0.7:
                await self.append(client, key)
            elif turn < 0.85:
                await self.read(client, key)
            elif turn < 0.92:
                await self.copy(client, key)
            else:
                tags = b"<Tagging><TagSet></TagSet></Tagging>"
                await client.send("PUT", f"/{BUCKET}/{key}?tagging", tags, client.digest_of(tags))

    def size(self, key: str) -> int:
        """Return the largest size that an acknowledgment or a read has shown."""
        ends = (at + len(body) for at, body in self._acknowledged[key].items())
        return max(len(self._longest[key]), max(ends, default=0))

    async def append(self, client: Client, key: str) -> Response:
        offset, body = self.size(key), client.body()
        self._possible[key][offset].append(body)
        headers = {"x-amz-write-offset-bytes": str(offset)}
        response = await client.send("PUT", f"/{BUCKET}/{key}", body, headers)
        if response.status == 200:
            if self._acknowledged[key].setdefault(offset, body) is not body:
                raise InvariantViolation(f"{key}: two appends at {offset} succeeded")
        elif response.code in _REJECTIONS:
            self._possible[key][offset].remove(body)
        elif 0 < response.status < 500 and response.status != 409:
            raise InvariantViolation(f"{key}: an append returned {response.code}")
        return response

    async def copy(self, client: Client, key: str) -> Response:
        """Copy a log. Faults and racing copies may make that fail, but it must not be rejected."""
        may_be_absent = self.size(key) == 0
        source = {"x-amz-copy-source": f"/{BUCKET}/{key}"}
        response = await client.send("PUT", f"/{BUCKET}/{key}.copy", headers=source)
        is_expected = response.status == 409 or (may_be_absent and response.code == "NoSuchKey")
        if 200 < response.status < 500 and not is_expected:
            raise InvariantViolation(f"{key}: a copy returned {response.code}")
        return response

    async def read(self, client: Client, key: str, *, must_succeed: bool = False) -> None:
        """Check that a log, or its copy, consists of appends and lacks none that was acknowledged."""
        log = key.removesuffix(".copy")
        least = self.size(log) if key == log else 0
        response = await client.send("GET", f"/{BUCKET}/{key}")
        if response.status not in (200, 404):
            if must_succeed:
                raise InvariantViolation(f"{key}: a read returned {response.code} without faults")
            return
        data, at = response.body if response.status == 200 else b"", 0
        if len(data) < least:
            raise InvariantViolation(f"{key} has {len(data)} bytes instead of at least {least}")
        while at < len(data):
            known = self._acknowledged[log].get(at)
            choices = self._possible[log][at] if known is None else [known]
            body = next((each for each in choices if data.startswith(each, at)), None)
            if body is None:
                raise InvariantViolation(f"{key} has bytes at {at} that were not appended there")
            at += len(body)
        shorter, self._longest[log] = sorted((self._longest[log], data), key=len)
        if not self._longest[log].startswith(shorter):
            raise InvariantViolation(f"{key}: two reads disagree")

    async def stop(self) -> None:
        self._stopped = True
        await asyncio.gather(*self._tasks)

    async def check_logs(self) -> None:
        for key in LOGS:
            await self.read(self._client, key, must_succeed=True)
            await self.read(self._client, f"{key}.copy", must_succeed=True)

    async def delete(self, *names: str) -> None:
        for key in names:
            assert (await self._client.send("DELETE", f"/{BUCKET}/{key}")).status == 204

    def count_bases(self) -> int:
        space = self._world.etcd.store._space
        return int(space.count(keys.APPEND_BASES, prefix_end(keys.APPEND_BASES)))

    async def check_space_is_reclaimed(self) -> None:
        """Delete everything, and wait until garbage collection has released all appended data."""
        await self.delete(*LOGS, *(f"{key}.copy" for key in LOGS))

        async def remaining() -> str | None:
            return f"{self.count_bases()} base records are left" if self.count_bases() else None

        await self._world.wait_until("appends are freed", remaining, self._world.settle_seconds)
