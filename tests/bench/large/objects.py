"""Writes, deletes and verifies a store's objects. Each key and body follows from a number."""

import hashlib
import random
import re
import time
from collections.abc import Iterable, Mapping
from contextlib import closing
from typing import Any

from botocore.config import Config

from ops.keeper.batches import chunks
from tests.bench._flood import encode_request, send_each
from tests.bench._load import Signer, request
from tests.bench.large.store import REPORT_SECONDS, BenchmarkFailed, Store
from tests.support.aws_session import SESSION

BUCKET = "objects"
OBJECT_SIZE_BYTES = 100
CONNECTIONS = 32
FILL_CHECKPOINT_OBJECTS = 10_000
SAMPLE_OBJECTS = 2000


def key_of(number: int) -> str:
    """Return an object's key. Consecutive numbers are scattered over the whole bucket."""
    return f"{hashlib.sha256(b'%d' % number).hexdigest()[:16]}-{number:08}"


def body_of(number: int, size_bytes: int = OBJECT_SIZE_BYTES) -> bytes:
    return hashlib.shake_128(b"%d" % number).digest(size_bytes)


def s3_client(store: Store) -> Any:
    return SESSION.client(
        "s3",
        endpoint_url=store.s3.endpoint,
        aws_access_key_id=store.s3.access_key,
        aws_secret_access_key=store.s3.secret_key,
        region_name="us-east-1",
        config=Config(s3={"addressing_style": "path"}, read_timeout=300),
    )


def send(store: Store, requests: Iterable[bytes]) -> None:
    """Send requests that must succeed."""
    statuses = send_each(store.s3.endpoint, requests, CONNECTIONS)
    if statuses.keys() - {200}:
        raise BenchmarkFailed(f"requests failed. The responses by status: {dict(statuses)}")


def put(
    store: Store,
    numbers: Iterable[int],
    size_bytes: int = OBJECT_SIZE_BYTES,
    headers: Mapping[str, str] = {},
) -> None:
    paths_and_bodies = ((f"/{BUCKET}/{key_of(n)}", body_of(n, size_bytes)) for n in numbers)
    send(
        store,
        (
            encode_request(store.s3, "PUT", path, "", body, headers)
            for path, body in paths_and_bodies
        ),
    )


def fill(store: Store) -> None:
    """Write the objects that the store still lacks."""
    reported_at, reported = time.monotonic(), store.state.filled
    while (first := store.state.filled) < store.size:
        end = min(first + FILL_CHECKPOINT_OBJECTS, store.size)
        put(store, range(first, end))
        store.save(filled=end)
        if (seconds := time.monotonic() - reported_at) > REPORT_SECONDS or end == store.size:
            store.report(f"{end:,} objects, {(end - reported) / seconds:,.0f} per second")
            reported_at, reported = time.monotonic(), end


def put_extra(
    store: Store, count: int, size_bytes: int = OBJECT_SIZE_BYTES, headers: Mapping[str, str] = {}
) -> range:
    """Write new objects beyond the store's size, and return their numbers."""
    first = store.size + store.state.extra
    store.save(extra=store.state.extra + count, is_tidy=False)
    put(store, numbers := range(first, first + count), size_bytes, headers)
    return numbers


def delete_extra(store: Store) -> None:
    with closing(s3_client(store)) as s3:
        for numbers in chunks(range(store.size, store.size + store.state.extra), 1000):
            wanted = {"Objects": [{"Key": key_of(n)} for n in numbers], "Quiet": True}
            if errors := s3.delete_objects(Bucket=BUCKET, Delete=wanted).get("Errors"):
                raise BenchmarkFailed(f"objects were not deleted: {errors[:3]}")
    store.save(extra=0)


def verify_bytes(store: Store, numbers: Iterable[int], size_bytes: int = OBJECT_SIZE_BYTES) -> None:
    with closing(store.s3.connect()) as connection:
        for number in numbers:
            path = f"/{BUCKET}/{key_of(number)}"
            if request(connection, Signer(store.s3), "GET", path) != body_of(number, size_bytes):
                raise BenchmarkFailed(f"{path} has the wrong content")


def verify(store: Store) -> None:
    """Check the bytes of a random sample, and the number of objects in a complete listing."""
    expected = store.size + store.state.extra
    verify_bytes(store, random.sample(range(expected), min(SAMPLE_OBJECTS, expected)))
    listed, query = 0, "list-type=2"
    with closing(store.s3.connect()) as connection:
        while keys := re.findall(
            rb"<Key>(.*?)</Key>",
            request(connection, Signer(store.s3), "GET", f"/{BUCKET}", query=query),
        ):
            listed, query = listed + len(keys), f"list-type=2&start-after={keys[-1].decode()}"
    if listed != expected:
        raise BenchmarkFailed(f"the bucket lists {listed:,} objects instead of {expected:,}")
