"""A real bucket beside its model: the clients, the seeded choices, and the reads that compare both."""

import contextlib
import random
import time
from collections.abc import Callable
from dataclasses import replace
from typing import Any

from botocore.exceptions import ClientError

from gateway.s3.history_names import history_bucket_name
from tests.functional.bucket_history.generator.feed import FeedFollower
from tests.functional.bucket_history.generator.model import (
    KEYS,
    NULL,
    OWNER,
    PREFIXES,
    SUSPECT,
    BucketModel,
    Content,
    Mark,
    State,
    Version,
)
from tests.support.change_feed import FeedClient
from tests.support.compressible_data import to_compressible
from tests.support.iam_clients import User, client_of, let_changes_arrive, policy
from tests.support.store_process import StoreProcess

SIZES = (0, 10, 10, 40_000, 40_000, 600_000, 1_200_000)
"""Empty objects, copies, shards in segments, shards in files, and two compressed frames."""
ENCRYPTIONS: dict[str, dict[str, str]] = {
    "": {},
    "sse-s3": {"ServerSideEncryption": "AES256"},
    "sse-c": {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32},
}
WAIT_SECONDS = 120


def key_arguments(content: Content, prefix: str = "") -> dict[str, str]:
    """Return the arguments with the customer's key, if the object needs one."""
    needed = ENCRYPTIONS["sse-c"] if content.encryption == "sse-c" else {}
    return {prefix + name: value for name, value in needed.items()}


class Bucket:
    """A bucket with history. Even seeds have object lock, and odd seeds start without versioning."""

    settle_seconds = WAIT_SECONDS

    def __init__(self, store: StoreProcess, seed: int) -> None:
        self.store, self.s3, self.name = store, store.client(), f"seed-{seed}"
        self.random, self.model = random.Random(seed), BucketModel()
        self.has_lock = seed % 2 == 0
        self.scratch = f"{self.name}-scratch"
        """A versioned bucket without history, which is empty between steps."""
        self._last_key = KEYS[0]
        iam = let_changes_arrive(client_of(store, "iam", *store.credentials))
        self.suspect = User(store, iam, self.name)
        iam.put_user_policy(
            UserName=self.name, PolicyName="all", PolicyDocument=policy("Allow", "s3:*")
        )
        self._create_buckets()
        self.feed = FeedFollower(FeedClient(store.endpoint, store.credentials, self.name), seed)

    def _create_buckets(self) -> None:
        s3 = self.s3
        s3.create_bucket(Bucket=self.scratch, ObjectLockEnabledForBucket=True)
        self.store.admin("bucket", "history", self.scratch, "--keep", "off", "--yes")
        s3.create_bucket(
            Bucket=self.name,
            ObjectOwnership="ObjectWriter",
            ObjectLockEnabledForBucket=self.has_lock,
        )
        s3.delete_public_access_block(Bucket=self.name)
        self.model.versioning = "Enabled" if self.has_lock else ""
        if not self.admin("show").get("has_default_history"):
            self.admin("history", "--keep", "1d")
        self.admin("compression", "on-with-encryption")

    def admin(self, command: str, *arguments: str) -> Any:
        """Run a subcommand of `ostraka admin bucket` on this bucket."""
        return self.store.admin("bucket", *command.split(), self.name, *arguments)

    def report(self, rule: str, violation: str) -> None:
        """Fail for a broken rule. Callers leave the bucket in a state in which a run can continue."""
        raise AssertionError(f"{rule}: {violation}")

    def await_rule(self, rule: str, find_violation: Callable[[], str | None]) -> None:
        """Wait for background work to satisfy a rule, or report the last violation."""
        deadline = time.monotonic() + self.settle_seconds
        while violation := find_violation():
            if time.monotonic() > deadline:
                self.report(rule, violation)
                return
            time.sleep(0.2)

    # Choices

    def choose_client(self) -> Any:
        """Choose the requester of the next changes, and return its client."""
        self.model.requester = self.random.choice((OWNER, OWNER, SUSPECT))
        return self.suspect.s3 if self.model.requester == SUSPECT else self.s3

    def choose_key(self, *, must_exist: bool = False) -> str:
        """Choose a key, often the previous one, so that features meet on one object."""
        keys = list(self.model.state if must_exist else KEYS)
        if self._last_key not in keys or self.random.random() < 0.4:
            self._last_key = self.random.choice(keys)
        return self._last_key

    def choose_body(self, sizes: tuple[int, ...] = SIZES) -> bytes:
        body = self.random.randbytes(self.random.choice(sizes))
        return to_compressible(body) if self.random.random() < 0.5 else body

    # Reads

    def read(self, bucket: str, key: str, **version: str) -> Content:
        named = {"Bucket": bucket, "Key": key, **version}
        try:
            found = self.s3.get_object(**named)
            encryption = "sse-s3" if "ServerSideEncryption" in found else ""
        except ClientError as error:
            if error.response["Error"]["Code"] != "InvalidRequest":
                raise
            found, encryption = self.s3.get_object(**named, **ENCRYPTIONS["sse-c"]), "sse-c"
        body, tags = found["Body"].read(), {}
        if found.get("TagCount"):
            tags = {
                tag["Key"]: tag["Value"] for tag in self.s3.get_object_tagging(**named)["TagSet"]
            }
        return Content(body, found["ETag"], found["Metadata"], tags, encryption)

    def list_versions(self, bucket: str, prefix: str = "") -> list[dict[str, Any]]:
        """Return the versions and delete markers. Only versions have a size."""
        pages = self.s3.get_paginator("list_object_versions").paginate(Bucket=bucket, Prefix=prefix)
        return [
            each
            for page in pages
            for kind in ("Versions", "DeleteMarkers")
            for each in page.get(kind, [])
        ]

    def adopt_versions(self, expected: State | None) -> None:
        """Read the versions that the store chose to keep, and check the current objects if known.

        Every version must be readable, with content that the bucket once had.
        """
        model = self.model
        known = {(key, each.id): each for key in KEYS for each in model.versions[key]}
        model.versions = {key: [] for key in KEYS}
        # One entry per page, because a response separates versions from delete markers.
        for page in self.s3.get_paginator("list_object_versions").paginate(
            Bucket=self.name, MaxKeys=1
        ):
            for each in page.get("DeleteMarkers", []):
                model.versions[each["Key"]].insert(0, Version(each["VersionId"], None))
            for each in page.get("Versions", []):
                key, version_id = each["Key"], each["VersionId"]
                version = known.get((key, version_id))
                if version is None or version_id == NULL or each["IsLatest"]:
                    found = self.read(self.name, key, VersionId=version_id)
                    if expected is None:  # `rewind --by` can combine data with its earlier tags
                        model.seen += self._with_earlier_tags(found)
                    assert found in model.seen, f"{key} has content that nobody wrote: {found}"
                    version = Version(version_id, model.seen[model.seen.index(found)])
                model.versions[key].insert(0, version)
        assert expected in (None, model.state), f"expected {expected}, found {model.state}"

    def _with_earlier_tags(self, found: Content) -> list[Content]:
        """Return the known state that equals `found` if it gets tags that its object once had."""
        states = [each for each in self.model.seen if each.metadata == found.metadata]
        if all(each.tags != found.tags for each in states):
            return []
        return [replace(each, tags=found.tags) for each in states if each.etag == found.etag][:1]

    def check_object(self, bucket: str, key: str, content: Content, **version: str) -> None:
        """Read an object whole, in a range and by its part numbers."""
        found = self.read(bucket, key, **version)
        assert found == content, f"{bucket}/{key} {version}: expected {content}, found {found}"
        if not content.data:
            return
        named = {"Bucket": bucket, "Key": key, **version, **key_arguments(content)}
        first, last = sorted(self.random.choices(range(len(content.data)), k=2))
        ranged = self.s3.get_object(**named, Range=f"bytes={first}-{last}")["Body"].read()
        assert ranged == content.data[first : last + 1], f"{key}: wrong bytes in {first}-{last}"
        parts: list[bytes] = []
        count = 1
        while len(parts) < count:
            part = self.s3.get_object(**named, PartNumber=len(parts) + 1)
            parts.append(part["Body"].read())
            count = part.get("PartsCount", 1)
        assert b"".join(parts) == content.data, f"{key}: the parts are not the object"
        assert content.part_sizes in ((), tuple(map(len, parts))), f"{key}: wrong part sizes"

    def check_versions(self, prefix: str = "") -> None:
        """Read the newest version of each key, and two others."""
        for key, versions in self.model.versions.items():
            older = self.random.sample(versions[:-1], min(len(versions[:-1]), 2))
            for version_id, content in (*older, *versions[-1:]):
                if content and key.startswith(prefix):
                    self.check_object(self.name, key, content, VersionId=version_id)

    def check_bucket(self, bucket: str, expected: State) -> None:
        """Check a bucket's objects, its listing, and one listing with a delimiter."""
        listed = self.s3.list_objects_v2(Bucket=bucket).get("Contents", [])
        assert [(each["Key"], each["ETag"], each["Size"]) for each in listed] == [
            (key, content.etag, len(content.data)) for key, content in sorted(expected.items())
        ]
        for key, content in expected.items():
            self.check_object(bucket, key, content)
        absent = [key for key in KEYS if key not in expected]
        with contextlib.suppress(self.s3.exceptions.NoSuchKey):
            for key in self.random.sample(absent, min(len(absent), 1)):
                raise AssertionError(f"{bucket} has {key}: {self.read(bucket, key)}")
        prefix, names = self.random.choice(PREFIXES), []
        for page in self.s3.get_paginator("list_objects").paginate(
            Bucket=bucket, Prefix=prefix, Delimiter="/", MaxKeys=self.random.randint(1, 3)
        ):
            names += [each["Key"] for each in page.get("Contents", [])]
            names += [each["Prefix"] for each in page.get("CommonPrefixes", [])]
        rests = (key.removeprefix(prefix) for key in expected if key.startswith(prefix))
        assert sorted(names) == sorted(
            {prefix + "".join(rest.partition("/")[:2]) for rest in rests}
        )

    def check_marks(self, marks: list[Mark]) -> None:
        for mark in marks:
            self.check_bucket(history_bucket_name(self.name, mark.label), mark.state)

    def empty(self, bucket: str) -> None:
        """Delete all versions permanently, and lift the legal holds that prevent it."""
        versions = self.list_versions(bucket)
        objects = [{"Key": each["Key"], "VersionId": each["VersionId"]} for each in versions]
        done = self.s3.delete_objects(Bucket=bucket, Delete={"Objects": objects}) if objects else {}
        for error in done.get("Errors", []):
            named = {"Bucket": bucket, "Key": error["Key"], "VersionId": error["VersionId"]}
            assert self.s3.get_object_legal_hold(**named)["LegalHold"]["Status"] == "ON", error
            self.s3.put_object_legal_hold(**named, LegalHold={"Status": "OFF"})
            self.s3.delete_object(**named)
