"""Clients, admin commands and background load for tests of a `LocalCluster`."""

import asyncio
import dataclasses
import hashlib
import itertools
import json
import random
import threading
import time
import urllib.request
from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path
from typing import Any

from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError
from typer.testing import CliRunner

from ops.admin.drives.views import DriveView, cluster_drive_reports, cluster_drives
from ops.admin.object_locate import LocatedBlob, ShardLocator
from ops.cli.admin.main import admin as admin_commands
from ops.store.clients import Clients as ClusterClients
from ops.store.cluster_settings import cluster_settings
from ops.store.map_store import MapStore
from ops.store.session import cluster_session
from placement.cluster_map import ClusterMap
from placement.ids import Epoch
from tests.support.aws_session import SESSION
from tests.support.local_cluster import ClusterFailed, LocalCluster
from tests.support.waiting import eventually

BUCKET = "cluster-bucket"
LARGE_SIZE_BYTES = 3 << 20
"""An object of this size has several stripes, and each of its shards is a file."""
SIZES = (0, 1, 1000, 16 << 10, (16 << 10) + 1, 200_000, LARGE_SIZE_BYTES)


def client_of(cluster: LocalCluster, gateway: int = 0) -> Any:
    """Return root's S3 client for one gateway, without retries."""
    access_key, secret_key = cluster.credentials
    return SESSION.client(
        "s3",
        endpoint_url=cluster.endpoints[gateway],
        aws_access_key_id=access_key,
        aws_secret_access_key=secret_key,
        region_name="us-east-1",
        config=Config(
            s3={"addressing_style": "path"},
            retries={"total_max_attempts": 1},
            max_pool_connections=16,
            read_timeout=60,
        ),
    )


def admin(cluster: LocalCluster, *arguments: str) -> Any:
    """Run `ostraka admin … --json` in this process, to avoid the startup time. Raise ClusterFailed
    if the command fails.
    """
    environment = cluster._environment_of("admin") | cluster._root()
    result = CliRunner().invoke(admin_commands, [*arguments, "--json"], env=environment)
    if result.exit_code:
        raise ClusterFailed(result.output)
    return json.loads(result.stdout)


class Clients:
    """Background threads that write and read objects, and record the acknowledged writes."""

    def __init__(self, s3: Any, prefix: str, threads: int = 3, pause_seconds: float = 0.1) -> None:
        self._s3 = s3
        self._pause_seconds = pause_seconds
        self._prefix = prefix
        self._stop = threading.Event()
        self._numbers = itertools.count()
        self.acknowledged: dict[str, str] = {}
        self.errors: list[str] = []
        self._threads = [threading.Thread(target=self._work, args=(i,)) for i in range(threads)]

    def __enter__(self) -> Clients:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()

    def await_progress(self) -> None:
        """Wait until ten more objects are acknowledged or a request fails."""
        wanted = len(self.acknowledged) + 10
        eventually(lambda: bool(self.errors) or len(self.acknowledged) >= wanted, 60)

    def _work(self, seed: int) -> None:
        rng = random.Random(seed)
        while not self._stop.is_set():
            key = f"{self._prefix}/{next(self._numbers)}"
            # Prefer small objects, because everything written here is later moved and read again.
            body = rng.randbytes(rng.choice((*SIZES[:-1], *SIZES[:-1], *SIZES)))
            time.sleep(self._pause_seconds)
            try:
                self._s3.put_object(Bucket=BUCKET, Key=key, Body=body)
                self.acknowledged[key] = hashlib.sha256(body).hexdigest()
                known = rng.choice(list(self.acknowledged))
                check(self._s3, known, self.acknowledged[known])
            except (ClientError, BotoCoreError, OSError, AssertionError) as error:
                self.errors.append(f"{key} of {len(body)}: {error}")


def check(s3: Any, key: str, digest: str) -> None:
    """Assert that an object has the expected SHA-256 digest."""
    body = s3.get_object(Bucket=BUCKET, Key=key)["Body"].read()
    assert hashlib.sha256(body).hexdigest() == digest, key


def put_all_sizes(s3: Any, prefix: str) -> dict[str, str]:
    """Store an object of each of the `SIZES`, and return the SHA-256 digests by key."""
    digests = {}
    for size in SIZES:
        key = f"{prefix}/{size}"
        body = random.Random(key).randbytes(size)
        s3.put_object(Bucket=BUCKET, Key=key, Body=body)
        digests[key] = hashlib.sha256(body).hexdigest()
    return digests


def check_all(s3: Any, digests: dict[str, str]) -> None:
    """Assert that every object has the expected SHA-256 digest."""
    for key, digest in digests.items():
        check(s3, key, digest)


def locate(cluster: LocalCluster, key: str) -> Any:
    """Verify the shards of an object that has one blob, and return their places and health."""
    (blob,) = admin(cluster, "object", "locate", BUCKET, key, "--url", cluster.admin_urls[0])
    return blob


def has_all_shards(cluster: LocalCluster, key: str) -> bool:
    """Return whether every shard of an object is intact and on its preferred drive."""
    shards = locate(cluster, key)["shards"]
    return all(shard["health"] == "whole" and shard["home"] for shard in shards)


def shard_files(cluster: LocalCluster, blob: str = "*") -> set[Path]:
    """Return the files of the large shards of one blob, or of all blobs."""
    return set(cluster.directory.glob(f"node*/drive*/files/*/{blob}.*"))


def fetch(url: str) -> tuple[int, bytes]:
    try:
        with urllib.request.urlopen(url, timeout=5) as response:
            return response.status, response.read()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read()


def metric(cluster: LocalCluster, name: str) -> float:
    _, body = fetch(f"{cluster.admin_urls[0]}/metrics")
    for line in body.decode().splitlines():
        if line.startswith(f"{name} "):
            return float(line.split()[1])
    raise AssertionError(f"no {name}")


def await_metric(cluster: LocalCluster, name: str, value: float) -> None:
    """Wait until a metric has a value. Some metrics are absent until a keeper has reported."""
    url, line = f"{cluster.admin_urls[0]}/metrics", f"{name} {float(value)}"
    eventually(lambda: line in fetch(url)[1].decode().splitlines(), 90, f"no sample {line}")


def is_responding(url: str) -> bool:
    try:
        return fetch(url)[0] == 200
    except OSError:
        return False


async def reopen_upgrade(clients: ClusterClients) -> None:
    """Give a new cluster the format of one that an earlier release created."""
    await MapStore(clients.metastore).change(
        lambda now: dataclasses.replace(now, epoch=Epoch(now.epoch + 1), stored_format=0)
    )


async def run_as_member[T](
    cluster: LocalCluster, work: Callable[[ClusterClients], Awaitable[T]]
) -> T:
    """Run `work` as a cluster member that stores no shards."""
    settings = cluster_settings(cluster.etcd_urls, None, None, None, cluster.key_file)
    async with cluster_session(settings) as clients:
        return await work(clients)


def locate_all(cluster: LocalCluster, keys: Iterable[str]) -> dict[str, tuple[LocatedBlob, ...]]:
    """Verify the shards of many objects. This is much cheaper than a command for each."""

    async def work(clients: ClusterClients) -> dict[str, tuple[LocatedBlob, ...]]:
        locator = ShardLocator(clients, lambda: cluster_drive_reports(clients))
        pages = {key: await locator.page(BUCKET, key) for key in keys}
        assert not any(page.after for page in pages.values())
        return {key: page.blobs for key, page in pages.items()}

    return asyncio.run(run_as_member(cluster, work))


def read_cluster_state(cluster: LocalCluster) -> tuple[ClusterMap, list[DriveView]]:
    """Return the latest cluster map and all drives, without starting a process."""

    async def work(clients: ClusterClients) -> tuple[ClusterMap, list[DriveView]]:
        return clients.topology.map, await cluster_drives(clients)

    return asyncio.run(run_as_member(cluster, work))
