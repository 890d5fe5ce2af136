"""Stores and clusters whose keepers work within seconds, so that wrongly released data is lost."""

import asyncio
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from gateway.metadata import keys
from placement.metastore.interface import Range, prefix_end
from tests.support.local_cluster import LocalCluster
from tests.support.postgres_process import PostgresCluster, require_postgres
from tests.support.releases import find_earlier_python
from tests.support.store_metadata import metadata_of
from tests.support.store_process import PROGRAM, StoreProcess
from tests.support.stored_shards import shard_keys

FAST_KEEPER = {
    "ops.keeper.bucket_history.sequencer.PARTIAL_PAGE_WAIT_SECONDS": 0.0,
    "ops.keeper.bucket_history.expiry.PASS_SECONDS_MIN": 0.1,
    "ops.keeper.bucket_history.rewind.POLL_SECONDS": 0.05,
    "ops.keeper.gc.garbage.GRACE_SECONDS": 0.2,
}
SHORT_DAYS = {"OSTRAKA_LIFECYCLE_DAY_SECONDS": "0.1"}
HISTORY_FAMILIES = (
    *keys.HISTORY_RECORD_PREFIXES,
    keys.PENDING_CHANGES,
    keys.CHANGE_PAGES,
    keys.BLOB_GROUP_REFERENCES,
)
PART_SIZE_BYTES_MIN = 20_000
SMALL_PARTS = {"gateway.domain.multipart.PART_SIZE_BYTES_MIN": PART_SIZE_BYTES_MIN}
_CONSTANTS = {
    **FAST_KEEPER,
    **SMALL_PARTS,
    # Otherwise each group in a chain of appends waits for another pass of the collector.
    "ops.keeper.gc.garbage.GRACE_SECONDS": 0.0,
    "ops.keeper.repair.scan_job.RETRY_SECONDS": 0.5,
    "ops.keeper.repair.scan_job.RETRY_FACTOR": 1.0,
    "ops.keeper.repair.tolerance_counts.RECOUNT_INTERVAL_SECONDS": 1.0,
}
_NEWER_CONSTANTS = {
    "ops.keeper.framework.publisher.EVERY_SECONDS": 0.3,
    "ops.keeper.repair.tolerance_counts.TIME_SHARE": 0.5,
    "ops.keeper.bucket_history.charges.RECOUNT_TIME_SHARE": 0.5,
    "ops.keeper.bucket_history.charges.RECOUNT_INTERVAL_SECONDS": 0.5,
}
"""The constants that earlier releases lack."""
EARLY_METADATA_SNAPSHOTS = {
    "ops.keeper.metadata_snapshots.FIRST_RUN_DELAY_SECONDS_MAX": 0.2,
    "ops.keeper.metadata_snapshots.FLUSH_DELAY_SECONDS_MAX": 1.0,
    "ops.keeper.metadata_snapshots.POLL_SECONDS_MAX": 0.5,
}
"""Without these, the repair of a record finds only the copy in its shards."""
COLD, REMOTE = "COLD", "itself"
BUCKET_SCHEMES = (("default",), ("1+1", "--drive-class", "ssd"), ("3+1", "--drive-class", "hdd"))
DATA_SHARDS_BY_WIDTH = {1: 1, 2: 1, 3: 1, 4: 3, 5: 3, 6: 4}
"""The schemes differ in width, so a blob's number of shards gives its k. Up to three are copies."""


@contextmanager
def generator_store(
    directory: Path, constants: dict[str, float], release: Path | None = None
) -> Iterator[StoreProcess]:
    """Run `serve` with all that the steps use, from this checkout or from an extracted release."""
    options = ("--workers", "2", "--default-keep", "1d")
    store = StoreProcess(directory / "data", options, SHORT_DAYS)
    if release:
        store.program = _write_launcher(release, _CONSTANTS | constants)
    else:
        store.constants = _CONSTANTS | _NEWER_CONSTANTS | constants
    try:
        drives = [drive["id"] for drive in store.start().admin("drive", "list")]
        store.admin("drive", "set-class", "ssd", *drives[:2])
        store.admin("drive", "set-class", "hdd", *drives[2:])
        store.admin("scheme", "class", "set", COLD, "3+2")
        (access_key, secret_key), secret = store.credentials, directory / "secret"
        secret.write_text(secret_key)
        credentials = ("--access-key", access_key, "--secret-key-file", str(secret))
        store.admin("remote", "create", REMOTE, store.endpoint, *credentials)
        yield store
        if store.directory.exists():  # unless the test has destroyed the store
            assert store.stop() == 0
    finally:
        if store.process:
            store.read(0)
        store.kill()
        print(store.output.partition("my-bucket")[2])  # the log, which follows the welcome text


def _write_launcher(release: Path, constants: dict[str, float]) -> Path:
    """Write a program that imports the release beside it, and runs it with other constants."""
    lines = [
        f"import {name.rpartition('.')[0]}; {name} = {value}" for name, value in constants.items()
    ]
    program = release / "ostraka"
    program.write_text("\n".join([f"#!{find_earlier_python()}", *lines, PROGRAM]))
    program.chmod(0o755)
    return program


@contextmanager
def history_cluster(directory: Path, metadata: str, *, gateways: int) -> Iterator[LocalCluster]:
    """Run a cluster with a fast keeper and short days. `metadata` is "etcd" or "postgres"."""
    with ExitStack() as ends:
        database = ""
        if metadata == "postgres":
            require_postgres()
            database = ends.enter_context(PostgresCluster()).create_database()
        cluster = LocalCluster(
            directory,
            etcd_members=1,
            nodes=1,
            gateways=gateways,
            drives_per_node=3,
            environment=SHORT_DAYS,
            database=database,
            keeper_options=["--metadata-single-server"] if database else [],
        )
        cluster.constants |= FAST_KEEPER | SMALL_PARTS
        yield ends.enter_context(cluster)


def read_records(store: StoreProcess, *families: bytes) -> dict[bytes, bytes]:
    async def read() -> dict[bytes, bytes]:
        async with metadata_of(store) as metastore:
            ranges = [Range(family, prefix_end(family)) for family in families]
            return {kv.key: kv.value for found in await metastore.read(ranges) for kv in found.kvs}

    return asyncio.run(read())


def leftovers(store: StoreProcess) -> list[bytes]:
    """Return the keys of all retained records, changes and references, and of all objects' shards."""
    return [*read_records(store, *HISTORY_FAMILIES), *shard_keys(store)]
