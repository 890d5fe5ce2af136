"""Mutations of the detection and the avoidance of slow nodes and drives."""

# Mutations replace attributes of modules and classes, which mypy rejects.
# mypy: disable-error-code="attr-defined,assignment,misc,method-assign,arg-type"

from gateway.blobs import store, topology
from gateway.blobs.drives import write_plans
from ops.keeper.repair import placement_view
from ops.keeper.repair.scan_job import ShardScan
from ops.keeper.speeds import monitor
from tests.sim.mutations.registry import ALWAYS, mutation


@mutation("writes replace slow drives with spares", "fair")
def writes_use_slow_drives(world):
    write_plans.avoid_slow_drives = lambda plan, *_: plan


@mutation("new blobs get partitions without slow drives", "fair")
def blob_ids_ignore_slow_drives(world):
    store.BLOB_ID_ATTEMPTS_MAX = 1


@mutation("repair leaves shards on spares while their preferred drives are slow", "fair")
def repair_moves_shards_to_slow_drives(world):
    placement_view._avoids_slow_drives = lambda *_: False


@mutation("the recovery of a slow drive starts a scan", "fair")
def recovered_drives_start_no_scan(world):
    work = ShardScan.work

    async def forget_and_work(self):
        self._slow = frozenset()
        return await work(self)

    ShardScan.work = forget_and_work


@mutation("a commit that avoids a drive requires that the drive is still slow", "fair")
def late_commits_ignore_a_recovery(world):
    load = topology.Topology._load_cluster_maps

    async def load_without_condition(self):
        revision = await load(self)
        self.slow_hardware_compare = ALWAYS
        return revision

    topology.Topology._load_cluster_maps = load_without_condition


@mutation("a keeper to which most nodes seem slow lets another keeper measure", "fair")
def slow_keepers_keep_measuring(world):
    monitor.do_most_nodes_seem_slow = lambda _: False
