"""Two paired stores, and a view of a store's contents that uses nothing but boto3."""

import hashlib
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from botocore.exceptions import ClientError

from tests.support.distant_link import DistantLink
from tests.support.store_process import StoreProcess

QUICK_SITES = {
    "ops.keeper.sites.jobs.FOLLOW_SECONDS": 0.1,
    "ops.keeper.sites.jobs.REPORT_SECONDS": 0.2,
    "ops.keeper.sites.jobs.JOURNAL_SECONDS": 0.2,
    "ops.keeper.sites.follower.IDLE_SAVE_SECONDS": 0.0,
    "ops.keeper.sites.backlog.RETRY_SECONDS_MAX": 0.5,
    "gateway.sites.exports.VERSIONS_PER_PAGE": 7,
    "gateway.domain.multipart.PART_SIZE_BYTES_MIN": 100,
}
CUSTOMER_KEY = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}
WAIT_SECONDS = 90
_SETTINGS = (
    *("bucket_versioning", "bucket_policy", "bucket_tagging", "bucket_acl", "bucket_encryption"),
    *("bucket_lifecycle_configuration", "object_lock_configuration"),
)


@dataclass
class SitePair:
    """Two stores, each behind a link. `first` starts as the primary."""

    first: StoreProcess
    second: StoreProcess
    to_first: DistantLink
    to_second: DistantLink

    def connect(self, *options: str) -> str:
        """Pair the sites, and return the used token."""
        token = self.first.admin("site", "invite", "--address", self.to_first.url, *options)[
            "token"
        ]
        self.second.admin("site", "join", token, "--address", self.to_second.url, *options)
        return str(token)

    @contextmanager
    def partitioned(self) -> Iterator[None]:
        self.to_first.is_cut = self.to_second.is_cut = True
        yield
        self.to_first.is_cut = self.to_second.is_cut = False

    def await_status(self, store: StoreProcess, is_met: Callable[[Any], object]) -> Any:
        deadline = time.monotonic() + WAIT_SECONDS
        while not is_met(status := store.admin("site", "status")):
            assert time.monotonic() < deadline, status
            for each in (self.first, self.second):
                if each.process:
                    each.read(0)  # a full pipe would block the store
            time.sleep(0.1)
        return status

    def catch_up(self, standby: StoreProcess | None = None) -> Any:
        """Wait until the standby reports that it is complete up to now."""
        now_ms = time.time() * 1000
        return self.await_status(
            standby or self.second,
            lambda site: site["role"] == "standby" and (site["complete_ms"] or 0) > now_ms,
        )

    def assert_equal(self) -> None:
        assert read_store(self.second) == read_store(self.first)


@contextmanager
def site_store(
    directory: Path, drives: int, constants: dict[str, float] | None = None
) -> Iterator[StoreProcess]:
    options = ("--workers", "1", "--drives", str(drives))
    store = StoreProcess(directory, options, constants=QUICK_SITES | (constants or {}))
    try:
        yield store.start()
    finally:
        if store.process:
            store.read(0)
        store.kill()
        print(directory.name, store.output.partition("my-bucket")[2])
    assert "Traceback" not in store.output


@contextmanager
def linked(first: StoreProcess, second: StoreProcess, delay: float = 0.0) -> Iterator[SitePair]:
    with ExitStack() as stack:
        links = (closing(DistantLink(each.endpoint, delay)) for each in (first, second))
        yield SitePair(first, second, *map(stack.enter_context, links))


@contextmanager
def two_sites(directory: Path, constants: dict[str, float] | None = None) -> Iterator[SitePair]:
    """Run two stores with different schemes, which are not paired yet."""
    with (
        site_store(directory / "first", 3, constants) as first,
        site_store(directory / "second", 1, constants) as second,
        linked(first, second) as pair,
    ):
        yield pair


def outcome(call: Callable[..., Any], **arguments: Any) -> Any:
    """Return a response with a digest in place of its body, or the code of its error."""
    try:
        response = call(**arguments)
    except ClientError as error:
        return error.response["Error"]["Code"]
    if "Body" in response:
        response["Body"] = hashlib.sha256(response["Body"].read()).hexdigest()
    del response["ResponseMetadata"]
    return response


def read_store(store: StoreProcess, *credentials: str) -> dict[tuple[str, ...], Any]:
    """Return an account's buckets with their settings and versions, without any kept writes."""
    s3, found = store.client(*credentials), dict[tuple[str, ...], Any]()
    for bucket in s3.list_buckets()["Buckets"]:
        if not (name := bucket["Name"]).startswith("kept-writes-"):
            found[name,] = (
                bucket,
                [outcome(getattr(s3, f"get_{s}"), Bucket=name) for s in _SETTINGS],
            )
            found |= read_versions(s3, name)
    return found


def read_versions(s3: Any, bucket: str) -> dict[tuple[str, ...], Any]:
    found: dict[tuple[str, ...], Any] = {}
    for page in s3.get_paginator("list_object_versions").paginate(Bucket=bucket):
        for each in (*page.get("DeleteMarkers", ()), *page.get("Versions", ())):
            if each.pop("IsLatest"):
                found[bucket, each["Key"]] = each["VersionId"]
            named = {"Bucket": bucket, "Key": each["Key"], "VersionId": each["VersionId"]}
            if "Size" in each:
                if (body := outcome(s3.get_object, **named)) == "InvalidRequest":
                    body = outcome(s3.get_object, **named, **CUSTOMER_KEY)
                assert "Body" in body, (named, body)
                each |= body | outcome(s3.get_object_acl, **named)
                each |= outcome(s3.get_object_tagging, **named) if body.get("TagCount") else {}
            found[tuple(named.values())] = each
    return found


def read_kept(store: StoreProcess) -> dict[str, bytes | None]:
    """Return the newest kept write of each key, where None is a deletion."""
    s3, bucket = store.client(), store.admin("site", "status")["kept_bucket"]
    listed = s3.list_object_versions(Bucket=bucket) if bucket else {}
    return {each["Key"]: None for each in listed.get("DeleteMarkers", ())} | {
        each["Key"]: s3.get_object(Bucket=bucket, Key=each["Key"])["Body"].read()
        for each in listed.get("Versions", ())
        if each["IsLatest"]
    }
