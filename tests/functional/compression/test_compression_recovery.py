"""Compressed objects survive everything that moves or rebuilds them, and earlier releases cannot
meet them.
"""

import contextlib
import io
import shutil
from pathlib import Path

import pytest

from ops.config.environment import CANARY_SECONDS
from ops.health.problems import Code
from tests.functional.bucket_history.test_history_recovery import await_repair, lose_drives, rebuild
from tests.functional.conftest import empty_and_delete
from tests.functional.drive_checks import assert_contents, locate
from tests.functional.drives.test_drain import FAST_DRAIN, drain
from tests.functional.importing.import_command import ImportCommand, changes
from tests.functional.upgrades.test_cluster_upgrade import OldCluster
from tests.support.compressible_data import compressible_bytes
from tests.support.releases import RELEASE_0_2
from tests.support.store_process import StoreProcess
from tests.support.waiting import eventually

ROOT_VARIABLES = ("OSTRAKA_ROOT_ACCESS_KEY", "OSTRAKA_ROOT_SECRET_KEY")
pytestmark = [pytest.mark.faults, pytest.mark.timeout(600)]

OBJECTS = {str(size): compressible_bytes(size, size) for size in (3000, 90_000, 2_500_000, 9 << 20)}
"""Copies, shards in segments, shards in files, and an object with two parts."""


def check_objects(store: StoreProcess, *schemes: str) -> None:
    """Check that all objects are intact, compressed and stored with these schemes."""
    assert_contents(store, OBJECTS)
    for key, data in OBJECTS.items():
        blobs = locate(store, key)
        assert sum(blob["size_bytes"] for blob in blobs) < 0.6 * len(data), key
        assert {blob["scheme"] for blob in blobs} <= set(schemes), key


def test_objects_survive_import_transition_repair_rebuild_and_drain(
    tmp_path: Path, store: StoreProcess
) -> None:
    source, source_s3 = store, store.client()
    source_s3.create_bucket(Bucket="bucket")
    for key, data in OBJECTS.items():
        source_s3.upload_fileobj(io.BytesIO(data), "bucket", key)
    environment = {CANARY_SECONDS: "0", "OSTRAKA_LIFECYCLE_DAY_SECONDS": "0.1"}
    store = StoreProcess(
        tmp_path / "data", ("--workers", "1", "--drives", "7"), environment, constants=FAST_DRAIN
    )
    try:
        s3 = store.start().client()
        store.admin("settings", "set", "--default-compression", "on")
        store.admin("scheme", "class", "set", "GLACIER_IR", "3+2")
        run_import = ImportCommand(source, store, tmp_path, ("--bucket", "bucket"))
        run_import()
        assert changes(run_import()) == 0, "sizes and ETags equal those of the source"
        check_objects(store, "1+2", "4+2")

        rule = {
            "Filter": {"ObjectSizeGreaterThan": 1},
            "Status": "Enabled",
            "Transitions": [{"Days": 1, "StorageClass": "GLACIER_IR"}],
        }
        s3.put_bucket_lifecycle_configuration(
            Bucket="bucket", LifecycleConfiguration={"Rules": [rule]}
        )

        def has_moved() -> bool:
            listed = s3.list_objects_v2(Bucket="bucket")["Contents"]
            return {each["StorageClass"] for each in listed} == {"GLACIER_IR"}

        eventually(has_moved, 60)
        check_objects(store, "1+2", "3+2")
        saved_bytes = store.admin("bucket", "show", "bucket")["held"]["saved_bytes"]

        lose_drives(store, 1, 2)
        await_repair(store.start(), 1, 2)
        lose_drives(store, 3, 4)  # so reads need the shards that were just rebuilt
        shutil.rmtree(store.directory / "metadata")
        rebuild("directory", str(store.directory), "--missing", "2")
        assert_contents(store.start(), OBJECTS)
        await_repair(store, 3, 4, remaining=(Code.DELETION_HELD,))
        rebuild("confirm", "--dir", str(store.directory))
        await_repair(store)

        drain(store, str(store.directory / "drive5"), dict(OBJECTS), kills=0)
        check_objects(store, "1+2", "3+2")
        eventually(lambda: store.metrics()["ostraka_compression_saved_bytes"] == saved_bytes, 30)
    finally:
        store.kill()
        empty_and_delete(source_s3, "bucket")


def test_a_cluster_refuses_compression_until_every_process_is_upgraded(tmp_path: Path) -> None:
    cluster = OldCluster(tmp_path, RELEASE_0_2, nodes=1, gateways=1)
    try:
        old_keeper = cluster.start().members["keeper"]
        for name in ("keeper", "gateway1"):
            cluster.upgrade(name)
        store = StoreProcess(
            tmp_path, endpoint=cluster.endpoints[0], admin_url=cluster.admin_urls[0]
        )
        store.environment = dict(zip(ROOT_VARIABLES, cluster.credentials, strict=True))
        s3 = store.client()
        s3.create_bucket(Bucket="bucket")
        for_bucket = ("bucket", "compression", "bucket", "on")
        for command in (for_bucket, ("settings", "set", "--default-compression", "on")):
            assert "does not support compression: node" in store.refused(*command)
        assert store.admin("bucket", "compression", "bucket")["compression"] == "off"

        cluster.upgrade("node1")
        eventually(lambda: store.run_admin(*for_bucket).exit_code == 0, 60)

        def is_stored_compressed() -> bool:
            with contextlib.suppress(s3.exceptions.ClientError):  # the node is still starting
                for key, data in OBJECTS.items():
                    s3.put_object(Bucket="bucket", Key=key, Body=data)
                return all(locate(store, key)[0]["size_bytes"] < int(key) for key in OBJECTS)
            return False

        eventually(is_stored_compressed, 60)
        check_objects(store, "1+2", "4+2")

        cluster.members["keeper"].stop()
        cluster.members["keeper"] = old_keeper
        old_keeper.start()
        assert old_keeper.process is not None
        assert old_keeper.process.wait(90) != 0
    finally:
        cluster.stop()
