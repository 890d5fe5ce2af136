"""The steps that mark a moment or return to one."""

import json
import time
from datetime import UTC, datetime, timedelta

from gateway.s3.history_names import time_label
from tests.functional.bucket_history.generator.bucket import Bucket
from tests.functional.bucket_history.generator.model import KEYS, NULL, PREFIXES, SUSPECT, Mark


def mark_time(bucket: Bucket) -> None:
    now_us = time.time_ns() // 1000
    moment = datetime.fromtimestamp(0, UTC) + timedelta(microseconds=now_us)
    bucket.model.add_mark(moment.isoformat(), time_label(now_us))


def take_snapshot(bucket: Bucket) -> None:
    """Create a snapshot, and sometimes delete an older one."""
    if bucket.model.snapshots and bucket.random.random() < 0.3:
        mark = bucket.random.choice(bucket.model.snapshots)
        bucket.admin("snapshot delete", mark.label)
        bucket.model.marks.remove(mark)
    name = f"s{bucket.random.getrandbits(32)}"
    bucket.admin("snapshot create", name)
    bucket.model.add_mark(name, name)


def _run_rewind(bucket: Bucket, mark: Mark, prefix: str, *options: str) -> None:
    bucket.admin("rewind", "--to", mark.to, *(("--prefix", prefix) if prefix else ()), *options)


def rewind_to(bucket: Bucket, mark: Mark, prefix: str = "") -> None:
    model = bucket.model
    mark_time(bucket)  # so that the rewind may be rewound
    before = {(key, each.id) for key in KEYS for each in model.versions[key] if each.id != NULL}
    expected = {key: each for key, each in model.state.items() if not key.startswith(prefix)}
    expected |= {key: each for key, each in mark.state.items() if key.startswith(prefix)}
    _run_rewind(bucket, mark, prefix)
    model.touch(key for key in KEYS if key.startswith(prefix))
    bucket.adopt_versions(expected)
    assert before <= {(key, each.id) for key in KEYS for each in model.versions[key]}


def rewind(bucket: Bucket) -> None:
    rewind_to(bucket, bucket.random.choice(bucket.model.marks), bucket.random.choice(PREFIXES))


def rewind_into_other(bucket: Bucket) -> None:
    mark, prefix = bucket.random.choice(bucket.model.marks), bucket.random.choice(PREFIXES)
    _run_rewind(bucket, mark, prefix, "--into", bucket.scratch)
    expected = {key: each for key, each in mark.state.items() if key.startswith(prefix)}
    bucket.check_bucket(bucket.scratch, expected)
    bucket.empty(bucket.scratch)


def rewind_by_suspect(bucket: Bucket) -> None:
    """Undo one requester's changes. Each key must then be free of its bytes, or be named."""
    model, mark = bucket.model, bucket.random.choice(bucket.model.marks)
    before = model.state
    done = bucket.store.run_admin(
        "bucket", "rewind", bucket.name, "--to", mark.to, "--by", bucket.suspect.key, "--json"
    )
    assert done.stdout, done.output
    named = {each["key"] for each in json.loads(done.stdout)["skipped"]}
    assert done.exit_code == (1 if named else 0), done.output
    bucket.adopt_versions(None)
    if unnamed := model.keys_with_suspect_data(mark) - named:
        bucket.report("rewind --by", f"{sorted(unnamed)} keep the requester's bytes unnamed")
    for key in KEYS:
        requesters = model.requesters_since(mark, key)
        if len(requesters) < 2:
            expected = mark.state if SUSPECT in requesters else before
            assert model.state.get(key) == expected.get(key), f"{key}, changed by {requesters}"
            assert key not in named, done.output
        if SUSPECT in requesters:
            model.touch([key])


def undelete(bucket: Bucket) -> None:
    """Empty and delete the bucket, and bring it back."""
    mark_time(bucket)
    mark = bucket.model.marks[-1]
    bucket.empty(bucket.name)
    bucket.s3.delete_bucket(Bucket=bucket.name)
    bucket.admin("undelete", "--to", mark.to)
    bucket.model.touch(KEYS)
    bucket.adopt_versions(mark.state)
    bucket.check_versions()
