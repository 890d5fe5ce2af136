"""The steps that change how data is stored, and those in which the keeper moves or deletes it."""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from tests.functional.bucket_history.generator import object_steps
from tests.functional.bucket_history.generator.bucket import WAIT_SECONDS, Bucket
from tests.functional.bucket_history.generator.model import KEYS
from tests.functional.bucket_history.generator.space import check_drive_space
from tests.functional.bucket_history.generator.stores import BUCKET_SCHEMES, COLD, REMOTE
from tests.support.waiting import eventually


def switch_compression(bucket: Bucket) -> None:
    bucket.admin("compression", bucket.random.choice(("off", "on", "on-with-encryption")))


def switch_scheme(bucket: Bucket) -> None:
    bucket.admin("scheme", *bucket.random.choice(BUCKET_SCHEMES))


def _apply_lifecycle(
    bucket: Bucket, prefix: str, actions: dict[str, Any], is_done: Callable[[], bool]
) -> None:
    rule = {"Filter": {"Prefix": prefix}, "Status": "Enabled", **actions}
    bucket.s3.put_bucket_lifecycle_configuration(
        Bucket=bucket.name, LifecycleConfiguration={"Rules": [rule]}
    )
    eventually(is_done, WAIT_SECONDS, f"the rule {rule} was not applied")
    bucket.s3.delete_bucket_lifecycle(Bucket=bucket.name)


def expire(bucket: Bucket) -> None:
    """Let a lifecycle rule expire one key prefix, and possibly some noncurrent versions."""
    prefix = bucket.choose_key(must_exist=True)
    expected = {key: each for key, each in bucket.model.state.items() if not key.startswith(prefix)}
    actions = {"Expiration": {"Days": 1}}
    if not bucket.has_lock and bucket.random.random() < 0.5:
        actions["NoncurrentVersionExpiration"] = {"NoncurrentDays": 1}

    def is_done() -> bool:
        """Wait for all that the rule can delete, so that the rest follows from the seed."""
        left = bucket.list_versions(bucket.name, prefix)
        if "NoncurrentVersionExpiration" in actions:
            return not left
        return not any(each["IsLatest"] and "Size" in each for each in left)

    _apply_lifecycle(bucket, prefix, actions, is_done)
    bucket.model.touch(key for key in KEYS if key.startswith(prefix))
    bucket.adopt_versions(expected)


def _list_identities(bucket: Bucket) -> list[dict[str, Any]]:
    """Return all that a listing shows and a move must keep."""
    return [each | {"StorageClass": ""} for each in bucket.list_versions(bucket.name)]


def transition(bucket: Bucket) -> None:
    """Move the current objects under a prefix to another scheme, and mostly their versions too."""
    prefix = bucket.random.choice(("", bucket.choose_key(must_exist=True)))
    actions = {"Transitions": [{"Days": 1, "StorageClass": COLD}]}
    if has_versions := bucket.random.random() < 0.8:
        actions["NoncurrentVersionTransitions"] = [{"NoncurrentDays": 1, "StorageClass": COLD}]

    def is_done() -> bool:
        listed = bucket.list_versions(bucket.name, prefix)
        due = [each for each in listed if "Size" in each and (has_versions or each["IsLatest"])]
        return all(each["StorageClass"] == COLD for each in due)

    before = _list_identities(bucket)
    _apply_lifecycle(bucket, prefix, actions, is_done)
    assert _list_identities(bucket) == before
    for key, versions in bucket.model.versions.items():
        for _, content in versions if key.startswith(prefix) else ():
            bucket.model.transitioned.update(content.chunks if content else ())
    bucket.check_versions(prefix)
    check_drive_space(bucket)


def reencode(bucket: Bucket) -> None:
    bucket.random.choice((switch_compression, switch_scheme))(bucket)
    before = bucket.list_versions(bucket.name)
    done = bucket.admin("reencode")
    assert done["state"] == "done", done
    assert bucket.list_versions(bucket.name) == before
    bucket.check_versions()
    check_drive_space(bucket)


def replicate(bucket: Bucket) -> None:
    """Replicate the versions of one write step to the scratch bucket, if versioning allows it."""
    s3, model = bucket.s3, bucket.model
    if model.versioning != "Enabled":
        return
    destination = {"Bucket": f"arn:aws:s3:::{REMOTE}/{bucket.scratch}"}
    rule = {"Prefix": "", "Status": "Enabled", "Destination": destination}
    s3.put_bucket_replication(
        Bucket=bucket.name, ReplicationConfiguration={"Role": "r", "Rules": [rule]}
    )
    first = len(model.changes)
    bucket.random.choice((object_steps.append, object_steps.copy, object_steps.upload_parts))(
        bucket
    )
    key = model.changes[-1].key
    if (content := model.state[key]).encryption != "sse-c":
        for version in model.versions[key][first - len(model.changes) :]:
            _await_replica(bucket, Key=key, VersionId=version.id)
        replica = bucket.read(bucket.scratch, key)
        assert replace(replica, etag=content.etag) == content, f"{replica} is not {content}"
    s3.delete_bucket_replication(Bucket=bucket.name)
    bucket.empty(bucket.scratch)


def _await_replica(bucket: Bucket, **named: str) -> None:
    def is_replicated() -> bool:
        status: str = bucket.s3.head_object(Bucket=bucket.name, **named)["ReplicationStatus"]
        return status == "COMPLETED"

    eventually(is_replicated, WAIT_SECONDS, f"{named} was not replicated")
