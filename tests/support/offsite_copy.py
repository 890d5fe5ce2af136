"""A store's copy in a bucket of another S3 server, and restores of it."""

import secrets
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from tests.support.distant_link import DistantLink
from tests.support.minio_process import MinioProcess
from tests.support.seaweedfs_process import SeaweedfsProcess
from tests.support.site_pair import WAIT_SECONDS, site_store
from tests.support.store_process import StoreProcess

QUICK_OFFSITE = {
    "ops.keeper.offsite.jobs.POLL_SECONDS": 0.1,
    "ops.keeper.offsite.mirror.PUBLISH_SECONDS": 0.2,
    "ops.keeper.offsite.mirror.IDLE_PUBLISH_SECONDS": 0.5,
    "ops.keeper.offsite.provider.NAMES_PER_PAGE": 11,
    "ops.keeper.offsite.provider.RETRY_SECONDS": 0.02,
    "ops.keeper.offsite.provider.SETTLE_SECONDS": 1.0,
    "ops.keeper.offsite.restore.RECORDS_PER_STEP": 15,
    "ops.keeper.offsite.restore.RETRY_SECONDS": 0.2,
}


def await_offsite(store: StoreProcess, is_met: Callable[[Any], object]) -> Any:
    deadline = time.monotonic() + WAIT_SECONDS
    while not is_met(status := store.admin("offsite", "status")):
        assert time.monotonic() < deadline, status
        if store.process:
            store.read(0)  # a full pipe would block the store
        time.sleep(0.1)
    return status


def catch_up(store: StoreProcess) -> Any:
    now_ms = time.time() * 1000
    return await_offsite(store, lambda copy: (copy["complete_ms"] or 0) > now_ms)


class OffsiteCopy:
    """A bucket behind a link. `access` has the arguments that name it."""

    def __init__(
        self,
        directory: Path,
        provider: MinioProcess | SeaweedfsProcess | StoreProcess,
        delay: float = 0.0,
    ) -> None:
        self.directory, self.bucket = directory, f"copy-{secrets.token_hex(4)}"
        self.s3, self.link = provider.client(), DistantLink(provider.endpoint, delay)
        self.key_file, secret = directory / "old.key", directory / "provider-secret"
        secret.write_text(provider.credentials[1])
        credentials = "--access-key", provider.credentials[0], "--secret-key-file", str(secret)
        self.access = f"{self.link.url}/{self.bucket}", *credentials
        self.restore = "offsite", "restore", *self.access, "--old-key-file", str(self.key_file)

    def close(self) -> None:
        self.link.close()

    def start(self, store: StoreProcess, *options: str) -> Any:
        self.key_file.write_bytes((store.directory / "cluster.key").read_bytes())
        return store.admin("offsite", "start", *self.access, *options)

    def new_store(self, drives: int = 1, constants: dict[str, float] | None = None) -> Any:
        directory = self.directory / f"store-{secrets.token_hex(4)}"
        return site_store(directory, drives, QUICK_OFFSITE | (constants or {}))

    @contextmanager
    def restored(self, *options: str) -> Iterator[StoreProcess]:
        with self.new_store() as store:
            store.admin(*self.restore, *options)
            yield store

    def versions(self, prefix: str = "") -> list[Any]:
        pages = self.s3.get_paginator("list_object_versions").paginate(
            Bucket=self.bucket, Prefix=prefix
        )
        return [each for page in pages for each in page.get("Versions", ())]

    def names(self, prefix: str = "") -> list[str]:
        return [each["Key"] for each in self.versions(prefix) if each["IsLatest"]]

    def erase(self, versions: list[Any]) -> None:
        for each in versions:
            self.s3.delete_object(Bucket=self.bucket, Key=each["Key"], VersionId=each["VersionId"])

    def expire(self) -> None:
        """Do what the lifecycle rule does after its days have passed."""
        self.erase([each for each in self.versions() if not each["IsLatest"]])


@contextmanager
def copy_in_new_store(directory: Path) -> Iterator[OffsiteCopy]:
    with (
        site_store(directory / "provider", 1) as provider,
        closing(OffsiteCopy(directory, provider)) as copy,
    ):
        yield copy
