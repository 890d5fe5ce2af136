"""Objects are on the drive class that they belong on, through failures and changes of the store."""

import random
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from tests.functional.console.test_console_drives import signed_in
from tests.functional.console_server import console_of
from tests.functional.drive_checks import (
    FAST_REOPEN,
    WAIT_SECONDS,
    assert_contents,
    await_drive_state,
    await_problem,
    await_repaired,
    drives_holding,
    locate,
    put_objects,
)
from tests.functional.importing.import_command import ImportCommand
from tests.support import warm_start
from tests.support.local_cluster import LocalCluster
from tests.support.mounted_stores import new_store
from tests.support.store_process import CLEAN_ENVIRONMENT, StoreProcess, served
from tests.support.waiting import eventually

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]
BODY = random.Random(0).randbytes(200_000)


class MixedStore:
    """A store with the scheme 2+2 that has three SSDs and five hard disks."""

    def __init__(self, root: Path) -> None:
        self.store, mounts = new_store(root, 8)
        self.ssds, self.hdds = mounts[:3], mounts[3:]
        self.store.options += ("--scheme", "2+2")
        self.store.environment["OSTRAKA_LIFECYCLE_DAY_SECONDS"] = "0.2"
        self.store.constants |= FAST_REOPEN | {"ops.keeper.gc.garbage.GRACE_SECONDS": 1.0}

    def separate_small_objects(self) -> None:
        for name, drives in (("hdd", self.hdds), ("ssd", self.ssds)):
            self.store.admin("drive", "set-class", name, *map(str, drives))
        self.store.admin("settings", "set", "--small-objects-on-ssd", "128KiB")
        self.await_moves()

    def await_moves(self) -> None:
        eventually(lambda: not self.store.admin("status")["moving"], WAIT_SECONDS)

    def classes_of(self, key: str) -> str:
        """Return a sorted letter for each intact shard of an object: `s` on an SSD, otherwise `h`."""
        drives = drives_holding(self.store, key)
        return "".join(sorted("s" if drive in self.ssds else "h" for drive in drives))

    def layout(self, prefix: str) -> list[str]:
        return [self.classes_of(f"{prefix}/{size}") for size in (100, 40_000, 2_500_000)]


@pytest.fixture
def mixed(tmp_path: Path) -> Iterator[MixedStore]:
    running = MixedStore(tmp_path)
    try:
        running.store.start()
        yield running
    finally:
        running.store.kill()


@pytest.mark.faults
def test_small_objects_keep_their_redundancy_while_an_ssd_is_lost(mixed: MixedStore) -> None:
    store = mixed.store
    stored = put_objects(store, "old")
    old = {key: drives_holding(store, key) for key in stored}
    mixed.separate_small_objects()
    stored |= put_objects(store, "new")
    assert mixed.layout("new") == ["sss", "sss", "hhhh"]
    assert {key: drives_holding(store, key) for key in old} == old
    tolerance = 'ostraka_drive_class_tolerance{domain="drives",drive_class="ssd"}'
    eventually(lambda: store.metrics()[tolerance] == 2, WAIT_SECONDS)
    assert "ssd drives" in store.run_admin("status").stdout
    with console_of(store) as address, signed_in(store, address) as console:
        page = console.get("/drives").text
    assert "<strong>SSD:</strong> 3 of 3 accept writes" in page
    assert page.count(">HDD</span>") == 5
    assert "2 ssd drives would be left" in store.refused("drive", "drain", str(mixed.ssds[0]))
    store.admin("scheme", "class", "set", "FAST", "1+2", "--drive-class", "ssd")

    lost = mixed.ssds[0]
    shutil.rmtree(lost)
    await_drive_state(store, lost, "missing", "failed")
    await_problem(store, "small_objects_not_on_ssd")
    await_problem(store, "drive_class_unwritable")
    eventually(
        lambda: (
            bool(put_objects(store, "during")) and mixed.layout("during") == ["hhh", "hhhh", "hhhh"]
        ),
        WAIT_SECONDS,
    )
    stored |= put_objects(store, "during")
    with pytest.raises(ClientError, match="in the drive class that this bucket"):
        store.client().put_object(Bucket="bucket", Key="fast", Body=BODY, StorageClass="FAST")
    store.admin("drive", "out", str(lost))
    eventually(lambda: mixed.layout("new") == ["hss", "hss", "hhhh"], WAIT_SECONDS)

    # A hard disk becomes the third SSD, so it takes all small objects and gives up the large ones.
    store.admin("drive", "set-class", "ssd", str(mixed.hdds[0]))
    mixed.ssds.append(mixed.hdds.pop(0))
    eventually(lambda: mixed.layout("new") == ["sss", "sss", "hhhh"], WAIT_SECONDS)
    await_repaired(store)
    assert_contents(store, stored)
    counted = store.admin("status")["duties"]["repair"]["stored"]["class_schemes"]
    assert [1, 2, "ssd"] in counted


@pytest.mark.faults
def test_named_classes_survive_transitions_a_drain_and_a_rebuild(mixed: MixedStore) -> None:
    store, s3 = mixed.store, mixed.store.client()
    mixed.separate_small_objects()
    stored = put_objects(store, "auto")
    assert "needs 4 ssd drives" in store.refused(
        "bucket", "scheme", "bucket", "--drive-class", "ssd"
    )
    assert (
        store.admin("bucket", "scheme", "bucket", "1+2", "--drive-class", "ssd")["drive_class"]
        == "ssd"
    )
    store.admin("scheme", "class", "set", "COLD", "2+2", "--drive-class", "hdd")
    stored |= put_objects(store, "hot") | put_objects(store, "aging")
    assert mixed.layout("hot") == mixed.layout("aging") == ["sss"] * 3
    rule = {
        "Status": "Enabled",
        "Filter": {"Prefix": "aging/"},
        "Transitions": [{"Days": 1, "StorageClass": "COLD"}],
    }
    s3.put_bucket_lifecycle_configuration(Bucket="bucket", LifecycleConfiguration={"Rules": [rule]})
    eventually(lambda: mixed.layout("aging") == ["hhh", "hhhh", "hhhh"], WAIT_SECONDS)

    drained = drives_holding(store, "auto/2500000")[0]
    store.admin("drive", "drain", str(drained))
    mixed.await_moves()
    assert drained not in drives_holding(store, "auto/2500000")
    assert store.stop() == 0
    shutil.rmtree(store.directory / "metadata")
    command = ["admin", "rebuild", "directory", str(store.directory)]
    rebuilt = warm_start.run(command, CLEAN_ENVIRONMENT, 120)
    assert rebuilt.returncode == 0, rebuilt.stderr
    store.options = (*store.options[:-1], "1+3")
    store.start()
    assert_contents(store, stored)
    assert mixed.layout("auto") == ["sss", "sss", "hhhh"]
    put_objects(store, "later")
    assert mixed.layout("later") == ["sss"] * 3
    # Three SSDs cannot hold the four copies that the new default scheme asks for.
    store.admin("bucket", "scheme", "bucket", "default")
    put_objects(store, "wider")
    assert mixed.layout("wider") == ["hhhh"] * 3
    await_problem(store, "small_objects_not_on_ssd")


def test_a_retired_class_takes_no_parts_and_is_covered_until_it_is_empty(mixed: MixedStore) -> None:
    def is_drain_warned_about() -> bool:
        plan = store.run_admin("drive", "drain", str(mixed.ssds[0]), "--dry-run")
        assert plan.exit_code == 0, plan.output
        return "2 ssd drives are in use" in plan.output

    store, s3 = mixed.store, mixed.store.client()
    s3.create_bucket(Bucket="bucket")
    for name, drives in (("hdd", mixed.hdds), ("ssd", mixed.ssds)):
        store.admin("drive", "set-class", name, *map(str, drives))
    mixed.await_moves()
    store.admin("bucket", "scheme", "bucket", "1+2", "--drive-class", "ssd")
    s3.put_object(Bucket="bucket", Key="old", Body=BODY)
    upload = {"Bucket": "bucket", "Key": "late"}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    store.admin("bucket", "scheme", "bucket", "default")
    assert is_drain_warned_about()
    part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=BODY)["ETag"]}
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
    s3.delete_object(Bucket="bucket", Key="old")
    assert store.stop() == 0  # a start counts at once
    store.start()
    eventually(lambda: not is_drain_warned_about(), WAIT_SECONDS)
    assert_contents(store, {"late": BODY})


def test_imported_and_copied_objects_are_placed_by_size(mixed: MixedStore, tmp_path: Path) -> None:
    store = mixed.store
    put_objects(store, "old")
    mixed.separate_small_objects()
    same = {"Bucket": "bucket", "Key": "old/40000"}
    store.client().copy_object(**same, CopySource=same, MetadataDirective="REPLACE")
    assert mixed.classes_of("old/40000") == "sss"
    with served(tmp_path / "source", ("--workers", "1")) as source:
        source.client().create_bucket(Bucket="other")
        for key in ("small", "large"):
            source.client().put_object(
                Bucket="other", Key=key, Body=BODY[: 60_000 if key == "small" else None]
            )
        ImportCommand(source, store, tmp_path / "home")("--bucket", "other")
    for key, drives in (("small", mixed.ssds), ("large", mixed.hdds)):
        (blob,) = locate(store, key, "other")
        assert {Path(shard["path"]) for shard in blob["shards"]} <= set(drives)
    assert (
        "at most 512 KiB"
        in store.run_admin("settings", "set", "--small-objects-on-ssd", "1MiB").stderr
    )


def test_a_cluster_detects_classes_and_places_small_objects_by_them(tmp_path: Path) -> None:
    with LocalCluster(
        tmp_path, etcd_members=1, nodes=2, drives_per_node=2, gateways=1, scheme="1+1"
    ) as cluster:
        store = StoreProcess(
            tmp_path, endpoint=cluster.endpoints[0], admin_url=cluster.admin_urls[0]
        )
        drives = cluster.admin("drive", "list")
        assert {drive["drive_class"] for drive in drives} <= {"ssd", "hdd"}
        assert not any(drive["drive_class"] for drive in cluster.admin("map", "show")["drives"])
        ssds = {drive["node"]: drive["id"] for drive in drives}.values()
        cluster.admin("drive", "set-class", "ssd", *ssds)
        cluster.admin(
            "drive", "set-class", "hdd", *(d["id"] for d in drives if d["id"] not in ssds)
        )
        store.admin("settings", "set", "--small-objects-on-ssd", "128KiB")
        stored = put_objects(store, "new")
        for key, body in stored.items():
            (blob,) = locate(store, key)
            assert [shard["drive"] in ssds for shard in blob["shards"]] == [len(body) < 1 << 17] * 2
        assert_contents(store, stored)
