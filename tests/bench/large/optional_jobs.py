"""Runs the jobs of features that the kept store otherwise has off. `prepare` turns them off again."""

import json
import random
import time
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from gateway.domain.storage.write_plan import FULL_COPY_SIZE_BYTES_MAX
from gateway.metadata import keys
from gateway.metadata.content import content_of, direct_blobs
from gateway.metadata.records import BucketRecord, ObjectRecord, decode
from ops.admin.status import StatusResponse
from placement.ids import BucketId
from placement.metastore.interface import Metastore
from placement.metastore.pages import has_keys
from tests.bench.large import objects
from tests.bench.large.objects import BUCKET, SAMPLE_OBJECTS
from tests.bench.large.preparation import QUICK_GARBAGE, running
from tests.bench.large.results import Duration
from tests.bench.large.store import BenchmarkFailed, Store
from tests.support.ldap_server import ldap_server, sign_in
from tests.support.ldap_store import client_for, outcome_of, set_arguments
from tests.support.store_process import served

REPLICATION_RULE = {
    "ID": "tagged",
    "Status": "Enabled",
    "Priority": 1,
    "Filter": {"Tag": {"Key": "replicate", "Value": "yes"}},
    "DeleteMarkerReplication": {"Status": "Disabled"},
    "ExistingObjectReplication": {"Status": "Enabled"},
    "Destination": {"Bucket": f"arn:aws:s3:::remote/{BUCKET}"},
}
CODED_SIZE_BYTES = FULL_COPY_SIZE_BYTES_MAX + 1


def run_replication_backfill(store: Store) -> Iterator[Duration]:
    """Let a new rule read all records, and replicate a hundredth more of them to another store."""
    with (
        TemporaryDirectory() as folder,
        served(Path(folder, "remote"), ("--drives", "1", "--workers", "1")) as remote,
        closing(remote.client()) as replica,
        running(store),
        closing(objects.s3_client(store)) as s3,
        store.open_metadata() as call,
    ):
        tags = {"x-amz-tagging": "replicate=yes"}
        numbers = objects.put_extra(store, store.size // 100, headers=tags)
        access_key, secret_key = remote.credentials
        (secret_file := Path(folder, "secret")).write_text(secret_key)
        options = "--access-key", access_key, "--secret-key-file", secret_file, "--replace"
        store.admin("remote", "create", "remote", remote.endpoint, *options)
        replica.create_bucket(Bucket=BUCKET)
        for each in (replica, s3):
            each.put_bucket_versioning(Bucket=BUCKET, VersioningConfiguration={"Status": "Enabled"})

        began = time.monotonic()
        s3.put_bucket_replication(
            Bucket=BUCKET, ReplicationConfiguration={"Role": "any", "Rules": [REPLICATION_RULE]}
        )
        store.wait_for("the backfill", lambda _: not call(partial(has_keys, prefix=keys.BACKFILLS)))
        has_queue = partial(has_keys, prefix=keys.REPLICATIONS)
        store.wait_for("the replicas", lambda _: not call(has_queue))
        seconds = time.monotonic() - began

        pages = replica.get_paginator("list_object_versions").paginate(Bucket=BUCKET)
        found = [version["Key"] for page in pages for version in page.get("Versions", ())]
        if found != sorted(map(objects.key_of, numbers)):
            raise BenchmarkFailed(f"the {len(found):,} replicas are not the tagged objects")
        for number in random.sample(numbers, min(SAMPLE_OBJECTS, len(numbers))):
            named = {"Bucket": BUCKET, "Key": objects.key_of(number)}
            if replica.get_object(**named)["Body"].read() != objects.body_of(number):
                raise BenchmarkFailed(f"the replica of {named['Key']} has the wrong content")
            if (status := s3.head_object(**named).get("ReplicationStatus")) != "COMPLETED":
                raise BenchmarkFailed(f"{named['Key']} has the replication status {status}")
    yield Duration(f"backfill of {len(numbers):,} replicas", seconds, store.size + len(numbers))


async def _read_schemes(metastore: Metastore, numbers: range) -> set[str]:
    (bucket,) = await metastore.get_many([keys.bucket(BUCKET)])
    assert bucket is not None
    bucket_id, schemes = decode(BucketRecord, bucket.value).bucket_id, set()
    for number in numbers:
        (kv,) = await metastore.get_many(
            [keys.current_object_key(BucketId(bucket_id), objects.key_of(number).encode())]
        )
        assert kv is not None
        blobs = direct_blobs(content_of(decode(ObjectRecord, kv.value)))
        schemes |= {f"{blob.k}+{blob.m}" for blob in blobs}
    return schemes


def run_reencoding(store: Store) -> Iterator[Duration]:
    """Re-encode the bucket, in which a thousandth more objects have another scheme."""
    with running(store, QUICK_GARBAGE), store.open_metadata() as call:
        store.save(is_tidy=False)
        store.admin("bucket", "scheme", BUCKET, "2+2")
        numbers = objects.put_extra(store, store.size // 1000, CODED_SIZE_BYTES)
        store.admin("bucket", "scheme", BUCKET, "default")
        began = time.monotonic()
        store.admin("bucket", "reencode", BUCKET)
        seconds, total = time.monotonic() - began, store.size + store.state.extra
        run = json.loads(store.admin("bucket", "reencode", BUCKET, "--show", "--json"))
        if (run["state"], run["objects"], run["checked"]) != ("done", len(numbers), total):
            raise BenchmarkFailed(f"the re-encoding of {len(numbers):,} objects ended as {run}")
        if (schemes := call(partial(_read_schemes, numbers=numbers))) != {"4+2"}:
            raise BenchmarkFailed(f"the re-encoded objects have the schemes {schemes}")
        objects.verify_bytes(store, numbers, CODED_SIZE_BYTES)
    yield Duration(f"re-encoding of {len(numbers):,} objects", seconds, total)


def run_ldap_check(store: Store) -> Iterator[Duration]:
    """Remove a tenth of the signed-in users from the directory. This job reads no object records."""
    run = time.time_ns()
    names = [f"user-{run}-{number}" for number in range(max(store.size // 4000, 20))]
    with TemporaryDirectory() as folder, ldap_server(Path(folder)) as server, running(store):
        store.save(has_ldap=True, is_tidy=False)
        users = [server.add_user(name) for name in names]
        group = server.add_group("readers", *users)
        store.admin(*set_arguments(server.settings | {"sync_interval": "1s"}, server.certificate))
        store.admin("ldap", "attach", "readonly", "--group", group)
        sessions = [sign_in(store.s3.endpoint, name) for name in names]
        for user in (removed := users[::10]):
            server.manage("delete", user)
        removed_at = time.time()

        def time_next_check(status: StatusResponse) -> float:
            check = status.jobs.ldap
            if check is None or (began := check.checked_at_seconds or 0) <= removed_at:
                return 0
            if check.checked < len(users) or check.error or check.held:
                raise BenchmarkFailed(f"the check of {len(users):,} LDAP users ended as {check}")
            return time.time() - began

        seconds = store.wait_for("the LDAP check", time_next_check)
        for user, session in zip(users, sessions, strict=True):
            with closing(client_for(store.s3.endpoint, session)) as s3:
                outcome = outcome_of(s3.get_object, Bucket=BUCKET, Key=objects.key_of(0))
            if (outcome == "ok") == (user in removed):
                raise BenchmarkFailed(f"a GET by {user} ended with {outcome}")
    yield Duration("LDAP check", seconds, len(users), "users")
