"""Turns on the history of the clients' buckets, and uses it while the clients and faults run.

An operator creates and deletes snapshots, reads the past through S3, and rewinds. A follower keeps
a mirror of each bucket from the change feed. All results are compared with a `BucketModel`.
"""

import asyncio
import contextlib
import json
import re
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from gateway.metadata import keys
from gateway.metadata.bucket_history.change_feed import parse_cursor
from gateway.metadata.entries import BucketEntry
from gateway.metadata.errors import BucketBusy, NoSuchBucketSnapshot
from gateway.metadata.history_format.history_records import ChangeKind
from gateway.metadata.sealing import SealingKey
from gateway.metadata.store import Metadata
from gateway.s3.history_names import history_bucket_name, time_label
from ops.admin.bucket_history.models import RewindRequest
from ops.admin.bucket_history.rewinds import RewindService
from ops.admin.errors import AdminError
from placement.errors import MetastoreUnavailable
from placement.metastore.interface import Txn
from tests.sim.bucket_history.model import BucketModel, State
from tests.sim.buckets import VERSIONED
from tests.sim.checks import unsettled_reason, used_blobs
from tests.sim.client import Response
from tests.sim.etcd import EtcdClient
from tests.sim.loop import Process
from tests.sim.members import CLUSTER_KEY
from tests.sim.model import InvariantViolation
from tests.sim.profiles import PROFILES, profile_of
from tests.sim.workload import BUCKET, Client, pause

if TYPE_CHECKING:
    from tests.sim.world import World

KEEP_SECONDS = 15
SNAPSHOTS_MAX = 3
SKEW_SECONDS_MAX = 4.0
_FAMILIES = (
    *keys.HISTORY_RECORD_PREFIXES,
    keys.PENDING_CHANGES,
    keys.CHANGE_PAGES,
    keys.BUCKET_SNAPSHOTS,
)
_LISTED = re.compile(r"<Key>([^<]*)</Key>.*?<ETag>(?:&quot;|\")?([0-9a-f-]+)", re.DOTALL)


def keeps_history(seed: int) -> bool:
    """Return whether a seed's buckets keep history. A bucket with history cannot be recreated."""
    return seed // len(PROFILES) % 7 >= 5 and "remake_bucket" not in profile_of(seed).call_weights


@dataclass
class Mirror:
    """A follower's copy of a bucket. `cursor` is empty until it has listed the bucket."""

    cursor: str = ""
    state: State = field(default_factory=dict)


class HistoryWorkload:
    """The operator and the follower of the buckets that keep history."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._process = process = world.process("historian")
        self._random = process.random
        self._client = Client(world, process)
        self.metadata = Metadata(
            EtcdClient(world.etcd, process),
            clock=process,
            randomness=process,
            sealing_key=SealingKey(CLUSTER_KEY),
        )
        self._rewinds = RewindService(self.metadata, process)
        self.models: dict[str, BucketModel] = {}
        self._mirrors: dict[str, Mirror] = {}
        self._snapshots: dict[str, list[str]] = {}
        """The acknowledged snapshots of each bucket that nobody has tried to delete."""
        self._snapshot_number = 0
        self._is_stopped = False
        self._tasks: list[asyncio.Future[None]] = []

    async def turn_on(self, keep_seconds: int = KEEP_SECONDS) -> None:
        """Turn on the history of the two buckets, which must be empty."""
        for name in (BUCKET, VERSIONED):
            entry = await self.metadata.bucket_history.set_retention(name, keep_seconds)
            self.models[name] = BucketModel(self._world, entry, is_linearized=name == BUCKET)
            self._mirrors[name], self._snapshots[name] = Mirror(), []
        check = self._world.etcd.on_applied

        def on_applied(txn: Txn) -> None:
            check(txn)
            for model in self.models.values():
                model.observe(txn)

        self._world.etcd.on_applied = on_applied

    async def start(self) -> None:
        """Turn history on, skew the clocks, and make random calls until `stop`."""
        await self.turn_on()
        for process in self._gateways_and_keepers():
            process.wall_offset_seconds += self._random.uniform(-SKEW_SECONDS_MAX, SKEW_SECONDS_MAX)
        self._tasks = [asyncio.ensure_future(work()) for work in (self._operate, self._follow)]

    def _gateways_and_keepers(self) -> list[Process]:
        world = self._world
        return [each.process for each in world.gateways] + [each.process for each in world.keepers]

    async def stop(self) -> None:
        self._is_stopped = True
        await asyncio.gather(*self._tasks)

    async def _operate(self) -> None:
        calls = (self.snapshot, self._read_snapshot, self._read_time, self._start_rewind)
        while not self._is_stopped:
            (call,) = self._random.choices(calls, (2, 3, 4, 2))
            with contextlib.suppress(MetastoreUnavailable, BucketBusy):
                await call(self._random.choice((BUCKET, BUCKET, VERSIONED)))
            await pause(self._process, 2.0)

    async def _follow(self) -> None:
        while not self._is_stopped:
            await self.follow(self._random.choice((BUCKET, BUCKET, VERSIONED)))
            await pause(self._process, 2.0)

    async def _get(self, path: str) -> Response:
        """Send a GET that does not count towards the seed's number of requests."""
        self._world.operations -= 1
        return await self._client.send("GET", path)

    async def entry(self, bucket: str) -> BucketEntry:
        return await self.metadata.buckets.read_unchecked(bucket)

    # -- snapshots and times ---------------------------------------------------------------------

    async def snapshot(self, bucket: str) -> str:
        """Create a snapshot and return its name. Delete a random one if there are too many."""
        history, names = self.metadata.bucket_history, self._snapshots[bucket]
        if len(names) == SNAPSHOTS_MAX:
            name = names.pop(self._random.randrange(len(names)))
            await history.delete_snapshot(await self.entry(bucket), name)
        self._snapshot_number += 1
        name = f"s{self._snapshot_number}"
        await history.create_snapshot(bucket, name)
        names.append(name)
        return name

    async def _list(self, bucket: str) -> tuple[Response, State]:
        """List a bucket in small pages. Return the last response and what was listed."""
        state: State = {}
        while True:
            after = max(state, default="")
            response = await self._get(f"/{bucket}?list-type=2&max-keys=4&start-after={after}")
            state |= _LISTED.findall(response.body.decode())
            if response.status != 200 or b"<IsTruncated>true" not in response.body:
                return response, state

    async def _read_snapshot(self, bucket: str) -> None:
        if names := self._snapshots[bucket]:
            await self.check_snapshot(bucket, self._random.choice(names), must_respond=False)

    async def check_snapshot(self, bucket: str, name: str, *, must_respond: bool = True) -> None:
        """List a snapshot and read its objects: all if it `must_respond`, or else one."""
        wanted, view = self.models[bucket].snapshots[name], history_bucket_name(bucket, name)
        excused = () if must_respond else (0, 503)
        response, listed = await self._list(view)
        if response.status not in excused and (response.status, listed) != (200, wanted):
            raise InvariantViolation(f"{view}: {response.status}, listed {listed}, not {wanted}")
        for key in self._world.keys if must_respond else (self._client.key(),):
            response = await self._get(f"/{view}/{key}")
            if response.status not in excused and not self._has_object(response, wanted.get(key)):
                raise InvariantViolation(
                    f"{view}/{key}: {response.status} {response.code} {response.etag},"
                    f" not {wanted.get(key)}"
                )

    def _has_object(self, response: Response, etag: str | None) -> bool:
        if etag is None:
            return response.code == "NoSuchKey"
        return response.etag == etag and response.body == self._world.bodies[etag]

    def _recent_time_us(self) -> int:
        """Return a time in the past, which may lie before the window."""
        return self._process.now_ns() // 1000 - self._random.randrange(KEEP_SECONDS * 1_500_000)

    async def _read_time(self, bucket: str) -> None:
        """List a bucket at a time. That may be refused, but must not be wrong."""
        model, time_us = self.models[bucket], self._recent_time_us()
        known, before = len(model.changes), model.state_at(time_us)
        response, listed = await self._list(history_bucket_name(bucket, time_label(time_us)))
        if response.status != 200:
            return
        # A change that is committed late, or by a slow clock, may still alter that time.
        late = {each.key.decode() for each in model.changes[known:] if each.time_us <= time_us}
        after = model.state_at(time_us)
        for key in sorted((listed.keys() | before.keys()) - late):
            if listed.get(key) not in (before.get(key), after.get(key)):
                raise InvariantViolation(
                    f"{bucket} at {time_us}: {key} is {listed.get(key)}, not {before.get(key)}"
                )

    # -- rewinds ---------------------------------------------------------------------------------

    async def _start_rewind(self, bucket: str) -> None:
        names, prefix = self._snapshots[bucket], self._random.choice(("", "", "k"))
        if names and self._random.random() < 0.5:
            request = RewindRequest(snapshot=self._random.choice(names), prefix=prefix)
        else:
            request = RewindRequest(time_us=self._recent_time_us(), prefix=prefix)
        with contextlib.suppress(AdminError):  # another one is running, or the time has expired
            await self._rewinds.start(bucket, request)

    async def start_rewind(self, bucket: str, snapshot: str) -> None:
        await self._rewinds.start(bucket, RewindRequest(snapshot=snapshot))

    async def wait_for_rewind(self, bucket: str) -> None:
        async def is_running() -> str | None:
            return None if self.models[bucket].rewind is None else "it is running"

        await self._world.wait_until(f"the rewind of {bucket} ends", is_running, 120.0)

    # -- the change feed -------------------------------------------------------------------------

    async def follow(self, bucket: str) -> bool:
        """Bring a bucket's mirror one step forward, and return whether it is up to date."""
        mirror, feed = self._mirrors[bucket], f"/{bucket}?ostraka-changes"
        if not mirror.cursor:
            first = await self._get(feed)
            response, mirror.state = await self._list(bucket)
            if first.status == response.status == 200:
                mirror.cursor = json.loads(first.body)["cursor"]
            return False
        limit = self._random.choice((3, 1000))
        response = await self._get(f"{feed}&cursor={mirror.cursor}&max-keys={limit}")
        if response.status != 200:
            if response.status not in (0, 503):
                if b"has expired because" not in response.body or b"restored" in response.body:
                    raise InvariantViolation(f"{feed}: {response.status} {response.body!r}")
                mirror.cursor = ""
            return False
        page = json.loads(response.body)
        numbers = slice(parse_cursor(mirror.cursor).number, parse_cursor(page["cursor"]).number)
        committed = self.models[bucket].changes[numbers]
        listed = [(each["key"], each.get("etag", "")) for each in page["changes"]]
        if listed != [(each.key.decode(), each.etag) for each in committed]:
            raise InvariantViolation(
                f"{feed}: shows {listed}, but these were committed: {committed}"
            )
        for change, (key, etag) in zip(committed, listed, strict=True):
            if change.kind is ChangeKind.DELETE:
                mirror.state.pop(key, None)
            elif change.changes_current_object:
                mirror.state[key] = etag
        mirror.cursor = page["cursor"]
        return not page["changes"] and not page["more"]

    async def check_mirror(self, bucket: str) -> None:
        for _ in range(200):
            if await self.follow(bucket):
                break
        mirror, current = self._mirrors[bucket].state, self.models[bucket].current
        if mirror != current:
            raise InvariantViolation(f"the feed of {bucket} leads to {mirror}, not {current}")

    # -- checks without faults -------------------------------------------------------------------

    async def check_rewinds_and_mirrors(self) -> None:
        """Rewind each bucket to its oldest snapshot, and let its mirror catch up."""
        for bucket, model in self.models.items():
            await self.wait_for_rewind(bucket)
            for name in self._snapshots[bucket][:1]:
                await self.start_rewind(bucket, name)
                await self.wait_for_rewind(bucket)
                if model.current != model.snapshots[name]:
                    raise InvariantViolation(f"{bucket} was not rewound to snapshot {name}")
            await self.check_mirror(bucket)
            self._world.log_event(
                f"{bucket}: {len(model.changes)} changes, {len(model.snapshots)} snapshots,"
                f" {model.verified_by_rewinds} keys rewound"
            )

    async def check_snapshots(self) -> None:
        """Read all snapshots, and check that repair knows of all their blobs."""
        for bucket, names in self._snapshots.items():
            for name in names:
                await self.check_snapshot(bucket, name)
        scanned = await used_blobs(self._world)
        if unknown := self._world.ledger.blobs_in_use().keys() - scanned.keys():
            raise InvariantViolation(f"the shard scan overlooks {len(unknown)} blobs in use")

    async def check_space_is_reclaimed(self) -> None:
        """Delete the snapshots and let the window pass. Nothing of the history may be left."""
        world, history = self._world, self.metadata.bucket_history
        for bucket in self.models:
            entry = await self.entry(bucket)
            for snapshot in await history.list_snapshots(entry):
                with contextlib.suppress(
                    NoSuchBucketSnapshot
                ):  # the keeper deletes those of rewinds
                    await history.delete_snapshot(entry, snapshot.name)
        # Let all clocks pass the latest time that any of them has reached.
        times = [each.time_us for model in self.models.values() for each in model.changes]
        ahead_seconds = (max(times, default=0) - self._process.now_ns() // 1000) / 1e6
        for process in self._gateways_and_keepers():
            process.wall_offset_seconds = max(ahead_seconds, 0.0) + 10 * 3600

        async def leftovers() -> str | None:
            for model in self.models.values():
                for family in _FAMILIES:
                    if count := model.count_keys(family):
                        return f"{model.name} has {count} keys under {family.decode()}"
            return await unsettled_reason(world)

        await world.wait_until("the history is reclaimed", leftovers, world.settle_seconds)
