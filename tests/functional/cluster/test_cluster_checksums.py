"""No client of a cluster gets wrong bytes, whether bits flip on a drive or on the network."""

import contextlib
import http.client
import mmap
import random
import urllib.error
import urllib.request
from collections.abc import Iterator, Sequence
from typing import Any

import pytest

from placement.schemes import STRIPE_SIZE_BYTES
from tests.support.cluster_clients import BUCKET, client_of, has_all_shards, shard_files
from tests.support.corrupting_relay import RELAY_IP, CorruptingRelay, Direction
from tests.support.health_oracle import HealthOracle
from tests.support.local_cluster import LocalCluster, Member
from tests.support.small_cluster import DEFAULTS
from tests.support.waiting import eventually

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]

K, M = 4, 2
COPIES_SIZE_BYTES = 4_000
SIZES = {
    "copies": COPIES_SIZE_BYTES,
    "one stripe in segments": 200_000,
    "one stripe in files": 800_000,
    "three stripes": 3 * STRIPE_SIZE_BYTES,
}
PLACES = ("on the drive", "to the node", "from the node")
PATTERN_SIZE_BYTES = 16


class RelayedCluster(LocalCluster):
    """A cluster whose nodes are reached only through a relay."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, node_options=("--advertise-ip", RELAY_IP), **options)
        self.relay = CorruptingRelay()

    def _member(self, name: str, kind: str, command: Sequence[str]) -> Member:
        if kind == "node":
            self.relay.forward(int(command[command.index("--listen") + 1].rpartition(":")[2]))
        return super()._member(name, kind, command)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RelayedCluster]:
    running = RelayedCluster(
        tmp_path_factory.mktemp("cluster"), **DEFAULTS | {"scheme": f"{K}+{M}"}
    )
    with contextlib.closing(running.relay), running:
        yield running


@pytest.fixture(scope="module")
def s3(cluster: RelayedCluster) -> Any:
    HealthOracle.of_cluster(cluster).check(lambda health: health.state == "ok", seconds=90)
    client = client_of(cluster)
    client.create_bucket(Bucket=BUCKET)
    return client


def offset_in_shard(body: bytes, index: int) -> int:
    """Return the offset of a byte that is stored in the last stripe of a data shard."""
    stripe_size = min(len(body), STRIPE_SIZE_BYTES)
    return len(body) - stripe_size + index * stripe_size // K + 100


def pattern_in_shard(body: bytes, index: int) -> bytes:
    return body[offset_in_shard(body, index) :][:PATTERN_SIZE_BYTES]


def flip_on_drives(cluster: LocalCluster, pattern: bytes, times: int) -> None:
    """Flip a bit in `times` stored occurrences of a pattern."""
    paths = [*shard_files(cluster), *cluster.directory.glob("node*/drive*/segments/*.seg")]
    for path in paths:
        # A file may be empty, or deleted in the meantime.
        with (
            contextlib.suppress(FileNotFoundError, ValueError),
            path.open("r+b") as file,
            mmap.mmap(file.fileno(), 0) as content,
        ):
            if (position := content.find(pattern)) >= 0:
                content[position] ^= 1
                times -= 1
        if not times:
            return
    pytest.fail("the drives do not hold the pattern often enough")


def download(s3: Any, key: str, part: slice | None) -> tuple[bytes, bool]:
    """Return the bytes that a GET delivers, and whether it succeeded.

    boto3 would verify the object's checksum itself, and so hide wrong bytes behind an error.
    """
    url = s3.generate_presigned_url("get_object", Params={"Bucket": BUCKET, "Key": key})
    headers = {"range": f"bytes={part.start}-{part.stop - 1}"} if part else {}
    request = urllib.request.Request(url, headers=headers)
    try:
        with urllib.request.urlopen(request, timeout=120) as response:
            return response.read(), True
    except urllib.error.HTTPError as error:
        error.close()
        if error.code not in (500, 503):
            raise
        return b"", False
    except http.client.IncompleteRead as error:
        return error.partial, False
    except ConnectionResetError:
        return b"", False


def read_with_flipped_bits(
    cluster: RelayedCluster, s3: Any, key: str, size: int, place: str, shards: int, *, ranged: bool
) -> bool:
    """Store an object and read it with a bit flipped in some shards. Return whether that worked.

    Assert that every delivered byte is right.
    """
    body = random.Random(key).randbytes(size)
    is_copied = size == COPIES_SIZE_BYTES
    patterns = [pattern_in_shard(body, index) for index in range(1 if is_copied else shards)]
    times = shards if is_copied else 1
    part = slice(offset_in_shard(body, 0) - 10, size - 10) if ranged else None

    on_the_way = patterns if place == "to the node" else []
    with cluster.relay.flipping(Direction.TO_NODE, on_the_way, times) as flipped:
        s3.put_object(Bucket=BUCKET, Key=key, Body=body)
    assert len(flipped) == len(on_the_way) * times, key
    if place == "on the drive":
        for pattern in patterns:
            flip_on_drives(cluster, pattern, times)
    on_the_way = patterns if place == "from the node" else []
    # A shard is flipped however often it is requested. Copies all look alike, so they are counted.
    limit = {"times": times} if is_copied and shards <= M else {}
    with cluster.relay.flipping(Direction.FROM_NODE, on_the_way, **limit):
        received, has_succeeded = download(s3, key, part)

    expected = body[part] if part else body
    is_right = received == (expected if has_succeeded else expected[: len(received)])
    assert is_right, f"{key}: the client received wrong bytes"
    return has_succeeded


@pytest.mark.parametrize("place", PLACES)
def test_flipped_bits_in_up_to_m_shards_are_corrected(
    cluster: RelayedCluster, s3: Any, place: str
) -> None:
    for layout, size in SIZES.items():
        for ranged in (False, True):
            key = f"corrected/{place}/{layout}/{ranged=}"
            assert read_with_flipped_bits(cluster, s3, key, size, place, M, ranged=ranged), key


@pytest.mark.parametrize("place", PLACES)
def test_flipped_bits_in_more_than_m_shards_fail_the_read(
    cluster: RelayedCluster, s3: Any, place: str
) -> None:
    for layout, size in SIZES.items():
        for ranged in (False, True):
            key = f"failed/{place}/{layout}/{ranged=}"
            worked = read_with_flipped_bits(cluster, s3, key, size, place, M + 1, ranged=ranged)
            assert not worked, key
            s3.delete_object(Bucket=BUCKET, Key=key)


def test_repair_does_not_rebuild_a_shard_from_flipped_bits(
    cluster: RelayedCluster, s3: Any
) -> None:
    """A rebuilt shard gets new checksums, so a gateway could not detect a mistake in it."""
    bodies = {
        f"repaired/{layout}": random.Random(layout).randbytes(size)
        for layout, size in SIZES.items()
        if size != COPIES_SIZE_BYTES
    }
    patterns = [pattern_in_shard(body, 1) for body in bodies.values()]
    with cluster.relay.flipping(Direction.FROM_NODE, patterns):
        for key, body in bodies.items():
            s3.put_object(Bucket=BUCKET, Key=key, Body=body)
            flip_on_drives(cluster, pattern_in_shard(body, 0), 1)

        def is_repaired(key: str) -> bool:
            assert download(s3, key, None) == (bodies[key], True), key  # reports the damage
            return has_all_shards(cluster, key)

        eventually(lambda: all([*map(is_repaired, bodies)]), 120)
    for key, body in bodies.items():
        assert download(s3, key, None) == (body, True), key
