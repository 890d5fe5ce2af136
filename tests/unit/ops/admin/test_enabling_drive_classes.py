"""A cluster starts to use drive classes only when all its processes support them."""

from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest

from ops.admin import feature_support
from ops.admin.drives.models import DriveChange
from ops.admin.drives.service import DriveService
from ops.admin.drives.views import drive_view
from ops.admin.errors import AdminError
from ops.build import Feature, build_id
from ops.store.map_store import MapStore
from placement.class_changes import with_bucket_scheme_added
from placement.cluster_map import DriveState
from placement.drive_classes import HDD
from placement.hashing import Placement
from placement.membership.records import DriveRecord, MachineRecord, encode, machine_key
from placement.metastore.interface import Put, Txn
from placement.schemes import Scheme
from tests.support.doubles.class_maps import plain_map
from tests.support.doubles.fake_clock import FakeClock
from tests.support.doubles.memory_metastore import MemoryMetastore


@pytest.mark.parametrize("way", ["naming a class", "setting a drive's class"])
@pytest.mark.parametrize("outdated", ["gateway", "node m0"])
async def test_a_process_of_an_earlier_release_blocks_drive_classes(
    way: str, outdated: str
) -> None:
    cluster, metastore = plain_map("hhh", Scheme(2, 1)), MemoryMetastore(FakeClock())
    maps = MapStore(metastore)
    assert await maps.replace(cluster, 0)
    topology = SimpleNamespace(
        map=cluster, placement=Placement(cluster), earlier_maps=(), refresh=mock.AsyncMock()
    )
    member = SimpleNamespace(view=SimpleNamespace(nodes={}, drives={}))
    service = DriveService(
        mock.Mock(metastore=metastore, membership=metastore, topology=topology, member=member)
    )
    where: dict[str, Any] = dict.fromkeys(
        ("node", "address", "host", "zone", "path", "condition"), ""
    )
    record = DriveRecord(drive=b"", capacity_bytes=0, drive_class=HDD, **where)
    views = [drive_view(drive.drive_id, drive, record, None) for drive in cluster.drives]
    builds = {"node m0": build_id(), outdated: "0.2.0+f2.0badc0de"}
    # The nodes of earlier releases report no classes.
    earlier = [replace(view, detected_class="") for view in views]
    read_views = mock.AsyncMock(return_value=views if outdated == "gateway" else earlier)
    collector = mock.Mock(survey=mock.AsyncMock(return_value=SimpleNamespace(versions=builds)))

    async def enable() -> None:
        if way == "naming a class":
            scheme = Scheme(2, 1, drive_class=HDD)
            await service.change_use_of_classes(lambda now: with_bucket_scheme_added(now, scheme))
        else:
            await service.apply(DriveChange("set-class", ("0",), drive_class="ssd"), dry_run=False)

    with (
        mock.patch.object(feature_support, "NodeInfoCollector", return_value=collector),
        mock.patch.object(service, "_read_drive_views", read_views),
    ):
        with pytest.raises(AdminError, match=f"does not support drive classes: {outdated}"):
            await enable()
        with pytest.raises(AdminError, match="Upgrade them first"):
            await service.apply(DriveChange("set-class", ("0",), drive_class="ssd"), dry_run=True)
        assert (await maps.current())[0] == cluster
        builds[outdated], read_views.return_value = build_id(), views
        collector.survey.reset_mock()
        await enable()
        assert way != "naming a class" or collector.survey.await_count == 1
    changed, _ = await maps.current()
    assert changed is not None
    assert (changed.uses_drive_classes, changed.stored_format) == (True, 6)


async def test_a_dead_machine_stops_blocking_once_its_drives_are_removed() -> None:
    metastore, in_use = MemoryMetastore(FakeClock()), plain_map("hhh", Scheme(1, 1))
    *living, dead = (replace(d, node=f"m{d.slot}", host=f"m{d.slot}") for d in in_use.drives)
    record = MachineRecord(name=dead.host, address="", drives=1, etcd_peer_url="")
    await metastore.txn(Txn((), (Put(machine_key(record.name), encode(record)),)))
    topology = SimpleNamespace(map=replace(in_use, drives=(*living, dead)))
    member = SimpleNamespace(view=SimpleNamespace(nodes={}))
    clients = mock.Mock(membership=metastore, topology=topology, member=member)
    builds = {f"node {drive.node}": build_id() for drive in living}
    collector = mock.Mock(survey=mock.AsyncMock(return_value=SimpleNamespace(versions=builds)))
    with mock.patch.object(feature_support, "NodeInfoCollector", return_value=collector):
        for state in (DriveState.UP, DriveState.OUT):
            topology.map = replace(in_use, drives=(*living, replace(dead, state=state)))
            with pytest.raises(AdminError, match=f"offline.*node {dead.node}"):
                await feature_support.require_feature(clients, Feature.EXTENDED_OBJECTS, "appends")
        topology.map = replace(in_use, drives=tuple(living))
        await feature_support.require_feature(clients, Feature.EXTENDED_OBJECTS, "appends")


async def test_a_format_that_another_process_has_just_raised_needs_no_check() -> None:
    topology = SimpleNamespace(map=plain_map("hhh", Scheme(2, 1)))

    async def refresh() -> None:
        topology.map = replace(topology.map, stored_format=6)

    topology.refresh = refresh
    with mock.patch.object(feature_support, "require_feature") as check:
        await feature_support.require_format_support(mock.Mock(topology=topology), 6, "appends")
    check.assert_not_called()
