"""The clients that use boto3: a mix of operations, snapshots and rewinds, and bursts over a limit."""

import contextlib
import random
import time
from collections import defaultdict, deque
from typing import Any

from tests.endurance import cluster as setup
from tests.endurance.client import Client, Location, NotFound, RequestFailed
from tests.endurance.cluster import AdminFailed, Bucket, Cluster
from tests.endurance.failures import ADMIN_FAILED
from tests.endurance.journal import Journal
from tests.endurance.model import KeyModel, Piece, State

KEYS_PER_BUCKET = 30
VERSIONS_KEPT = 3
APPENDED_PIECES_MAX = 40
PART_SIZE_BYTES = 5 << 20
REWIND_AFTER_SECONDS = 45.0
"""Longer than history is kept, so that only the snapshot preserves the old objects."""
_SIZE_WEIGHTS = {
    (0, 0): 3,
    (1, 16 << 10): 45,
    (16 << 10, 256 << 10): 35,
    (256 << 10, 2 << 20): 14,
    (2 << 20, 8 << 20): 2.5,
    (10 << 20, 40 << 20): 0.5,
}


def choose_piece(chance: random.Random) -> Piece:
    (limits,) = chance.choices(list(_SIZE_WEIGHTS), list(_SIZE_WEIGHTS.values()))
    return Piece.choose(chance, chance.randint(*limits))


class MixedClient(Client):
    """Changes a fixed set of keys. It reads each key first, so that no overwrite hides a loss."""

    pause_seconds = 0.6
    buckets: tuple[Bucket, ...] = (setup.PLAIN, setup.VERSIONED, setup.RECYCLED, setup.EXPIRING)

    def __init__(self, name: str, seed: int, cluster: Cluster, journal: Journal) -> None:
        super().__init__(name, seed, cluster, journal)
        self._versions = defaultdict[Location, deque[Location]](deque)
        self._operations = {
            self._put: 36,
            self._append: 16,
            self._read_range: 14,
            self._copy: 10,
            self._delete_key: 10,
            self._list: 8,
            self._upload_parts: 3,
            self._abandon_upload: 3,
        }

    def step(self) -> None:
        location = self._choose_location()
        self.read(location)
        (operation,) = self.chance.choices(list(self._operations), list(self._operations.values()))
        operation(location)
        self._trim_versions(location)

    def _choose_location(self) -> Location:
        """Prefer low numbers, so that some keys change often and others outlive many faults."""
        number = int(KEYS_PER_BUCKET * self.chance.random() ** 3)
        return Location(self.chance.choice(self.buckets), f"{self.prefix}{number}")

    def _write(self, location: Location, state: State, operation: str, **arguments: Any) -> None:
        with self.writing(location, state):
            response = self.send(operation, **location.arguments, **arguments)
        if location.bucket == setup.VERSIONED:
            version = location._replace(version=response["VersionId"])
            self._versions[location].append(version)
            if state is not None:
                self.keys[version] = KeyModel(state)

    def _trim_versions(self, location: Location) -> None:
        versions = self._versions[location]
        while len(versions) > VERSIONS_KEPT:
            oldest = versions[0]
            if oldest in self.keys:
                self.read(oldest)
                with self.writing(oldest, None):
                    self.send("delete_object", **oldest.arguments)
            else:  # a delete marker, which has no model because it cannot be read
                self.send("delete_object", **oldest.arguments)
            versions.popleft()
            self.read(oldest)
            del self.keys[oldest]
            self.journal.count("deleted versions")

    def _put(self, location: Location) -> None:
        content = self.new_content(location.bucket, choose_piece(self.chance))
        self._write(location, content, "put_object", Body=content.read())

    def _delete_key(self, location: Location) -> None:
        self._write(location, None, "delete_object")

    def _list(self, location: Location) -> None:
        self.check_listing(location.bucket)

    def _append(self, location: Location) -> None:
        """Append a few times, if the object cannot change or expire in the meantime."""
        model = self.keys[location]
        if model.unknown or location.bucket == setup.EXPIRING:
            return
        for _ in range(self.chance.randint(1, 4)):
            old = model.current or self.new_content(location.bucket)
            if len(old.pieces) >= APPENDED_PIECES_MAX:
                return
            piece = Piece.choose(self.chance, int(2 ** self.chance.uniform(0, 19)))
            content = self.new_content(location.bucket, *old.pieces, piece)
            self._write(
                location, content, "put_object", Body=piece.read(), WriteOffsetBytes=old.size_bytes
            )
            self.journal.count("appends")

    def _read_range(self, location: Location) -> None:
        model = self.keys[location]
        if model.unknown or not model.current or not model.current.size_bytes:
            return
        start = self.chance.randrange(model.current.size_bytes)
        end = start + int(2 ** self.chance.uniform(0, 22))
        body = self.download(location, Range=f"bytes={start}-{end - 1}")
        with self.comparing(location):
            model.check_range(body, start, end, time.monotonic())
        self.journal.count("range reads")

    def _copy(self, location: Location) -> None:
        source = self._choose_location()
        model = self.keys[source]
        if source == location or model.unknown or not model.current:
            return
        content = self.new_content(location.bucket, *model.current.pieces)
        try:
            self._write(location, content, "copy_object", CopySource=source.arguments)
        except NotFound:
            with self.comparing(source):
                model.check_listed_size(None, time.monotonic())
        else:
            self.journal.count("copies")

    def _start_upload(self, location: Location, pieces: list[Piece]) -> dict[str, Any]:
        """Upload parts, and return the arguments that complete the upload."""
        upload = self.send("create_multipart_upload", **location.arguments)["UploadId"]
        parts = []
        for number, piece in enumerate(pieces, 1):
            part = {"UploadId": upload, "PartNumber": number, "Body": piece.read()}
            response = self.send("upload_part", **location.arguments, **part)
            parts.append({"PartNumber": number, "ETag": response["ETag"]})
        return {"UploadId": upload, "MultipartUpload": {"Parts": parts}}

    def _upload_parts(self, location: Location) -> None:
        count = self.chance.choice((0, 1, 1, 2))
        pieces = [Piece.choose(self.chance, PART_SIZE_BYTES) for _ in range(count)]
        pieces.append(choose_piece(self.chance))
        content = self.new_content(location.bucket, *pieces)
        arguments = self._start_upload(location, pieces)
        self._write(location, content, "complete_multipart_upload", **arguments)
        self.journal.count("multipart uploads")

    def _abandon_upload(self, location: Location) -> None:
        """Upload two parts, and either abort the upload or leave it to the lifecycle rule."""
        upload = self._start_upload(location, [choose_piece(self.chance) for _ in range(2)])
        if self.chance.random() < 0.3:
            self.send("abort_multipart_upload", **location.arguments, UploadId=upload["UploadId"])
        else:
            self.journal.count("abandoned uploads")


class RewindingClient(MixedClient):
    """Takes a snapshot, keeps writing, reads the snapshot, and rewinds the bucket to it."""

    buckets = (setup.REWOUND,)

    def __init__(self, name: str, seed: int, cluster: Cluster, journal: Journal) -> None:
        super().__init__(name, seed, cluster, journal)
        self._snapshot_number = 0

    def step(self) -> None:
        with self.cluster.admin_lock:
            if self._machines is self.cluster.primary is self.cluster.machines:
                self._write_and_rewind()
                return
        super().step()  # snapshots do not follow to the other site

    def _write_and_rewind(self) -> None:
        self._write_for(REWIND_AFTER_SECONDS / 3)
        self._snapshot_number += 1
        name = f"snapshot-{self._snapshot_number}"
        try:
            alias = Bucket(self._admin("snapshot", "create", setup.REWOUND.name, name)["s3_bucket"])
            saved = {at: KeyModel(was.current, [*was.unknown]) for at, was in self.keys.items()}
            self._write_for(REWIND_AFTER_SECONDS)
            self._read_snapshot(alias, saved)
            self._rewind(name, saved)
        finally:
            with contextlib.suppress(AdminFailed):  # the end of the run deletes what remains
                self.cluster.delete_snapshot(setup.REWOUND.name, name)

    def _write_for(self, seconds: float) -> None:
        end = time.monotonic() + seconds
        while time.monotonic() < end and not self.stopping.wait(self.pause_seconds):
            with contextlib.suppress(RequestFailed):
                super().step()

    def _read_snapshot(self, alias: Bucket, saved: dict[Location, KeyModel]) -> None:
        for location in list(self.keys):
            with contextlib.suppress(RequestFailed), self.comparing(location):
                body = self.download(location._replace(bucket=alias))
                now = time.monotonic()
                saved.setdefault(location, KeyModel()).record_read(body, now, now)
                self.journal.count("reads of snapshots")

    def _rewind(self, snapshot: str, saved: dict[Location, KeyModel]) -> None:
        began = time.monotonic()
        with contextlib.ExitStack() as writes:
            for location in list(self.keys):
                old = saved.get(location, KeyModel())
                writes.enter_context(self.writing(location, old.current))
                for state, _ in old.unknown:
                    self.keys[location].record_unknown(state, began)
            try:
                self._admin("rewind", setup.REWOUND.name, "--to", snapshot)
            except RequestFailed:
                self._admin("rewind", setup.REWOUND.name)  # waits for a rewind that continues
                raise
        self.journal.count("rewinds")
        for location in list(self.keys):
            with contextlib.suppress(RequestFailed):
                self.read(location)

    def _admin(self, *words: str) -> Any:
        began = time.monotonic()
        try:
            return self.cluster.admin("bucket", *words)
        except AdminFailed as error:
            raise self.record_failure(began, self.cluster.first, ADMIN_FAILED, str(error)) from None


class BurstingClient(Client):
    """Sends bursts that exceed a bucket's limits on requests and on bandwidth."""

    pause_seconds = 5.0

    def step(self) -> None:
        for size_bytes in (*[1000] * 12, 600_000):
            if self._machines is not self.cluster.primary:
                return
            location = Location(setup.LIMITED, f"{self.prefix}{self.chance.randrange(20)}")
            content = self.new_content(setup.LIMITED, Piece.choose(self.chance, size_bytes))
            with contextlib.suppress(RequestFailed):
                self.read(location)
            if size_bytes > 1000:
                time.sleep(1)  # lets the limit on requests admit the large body
            with contextlib.suppress(RequestFailed), self.writing(location, content):
                self.send("put_object", **location.arguments, Body=content.read())
