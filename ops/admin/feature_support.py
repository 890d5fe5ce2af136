"""Checks that every process of a cluster supports a feature, before the feature is turned on."""

from collections.abc import Collection, Iterable, Mapping

from ops.admin.errors import AdminError, unavailable
from ops.admin.observations import NodeInfoCollector
from ops.build import Feature, supports_feature
from ops.errors import OperationFailed
from ops.store.clients import Clients
from ops.store.map_store import MapStore
from ops.text.units import join_truncated_names
from placement.cluster_map import BUCKET_HISTORY_FORMAT, EXTENDED_OBJECTS_FORMAT, NEWEST_FORMAT
from placement.membership.records import read_machines

_NAMES_SHOWN_MAX = 10
_FEATURE_BY_FORMAT = {
    BUCKET_HISTORY_FORMAT: Feature.BUCKET_HISTORY,
    EXTENDED_OBJECTS_FORMAT: Feature.EXTENDED_OBJECTS,
    NEWEST_FORMAT: Feature.FINISHED_UPGRADE,
}


async def enable_stored_format(clients: Clients, stored_format: int, title: str) -> None:
    """Check that all processes support a stored format, and keep earlier releases from starting.

    `title` names the feature that needs the format. Raises AdminError.
    """
    if clients.topology.map.stored_format >= stored_format:
        return
    await require_format_support(clients, stored_format, title)
    try:
        await MapStore(clients.metastore).raise_stored_format(stored_format)
    except OperationFailed as error:
        raise unavailable(error) from error
    await clients.topology.refresh()


async def require_format_support(clients: Clients, stored_format: int, title: str) -> None:
    """Raise AdminError if `enable_stored_format` would be rejected. This changes nothing."""
    if clients.topology.map.stored_format < stored_format:
        await clients.topology.refresh()  # another process may just have raised the format
    if clients.topology.map.stored_format < stored_format:
        await require_feature(clients, _FEATURE_BY_FORMAT[stored_format], title)


async def require_feature(clients: Clients, feature: Feature, title: str) -> None:
    """Raise AdminError unless all of the store's processes are known to support a feature.

    `title` names the feature in the message. Gateways and keepers are registered nowhere, so only
    those that are connected to a node are checked. All processes of `serve` run the same build.
    """
    if clients.member is None:
        return
    builds = (await NodeInfoCollector(clients).survey()).versions
    machines = (await read_machines(clients.membership)).values()
    registered = clients.member.view.nodes
    # Drives are marked out automatically while their machine may still run. Only removal is proof.
    placed = {one.node for one in clients.topology.map.drives}
    hosts = {node.host for node in registered.values()}
    # The record of a dead machine remains. Once its drives are removed, it no longer counts.
    driveless = {one.name for one in machines if not one.drives and not one.leaving}
    expected = {f"node {name}" for name in placed | registered.keys()} | {
        f"machine {name}" for name in driveless - hosts
    }
    check_builds(builds, expected, feature, title)


async def require_feature_on_running_nodes(clients: Clients, feature: Feature, title: str) -> None:
    """Raise AdminError if a running process lacks a feature. Those that are offline do not count."""
    if clients.member is not None:
        check_builds((await NodeInfoCollector(clients).survey()).versions, (), feature, title)


def check_builds(
    builds: Mapping[str, str], expected: Collection[str], feature: Feature, title: str
) -> None:
    """Raise AdminError if a process's build lacks the feature, or an expected one is missing."""
    if outdated := _join_names(
        name for name in builds if not supports_feature(builds[name], feature)
    ):
        message = (
            f"These processes run an earlier release, which does not support {title}: {outdated}."
            " Upgrade them first."
        )
        raise AdminError(409, "UpgradeIncomplete", message, "earlier_release", processes=outdated)
    if offline := _join_names(name for name in expected if name not in builds):
        message = (
            f"These are offline, so it is unknown whether they support {title}: {offline}."
            " Start them, or remove them from the cluster."
        )
        raise AdminError(409, "UpgradeIncomplete", message, "unknown_release", processes=offline)


def _join_names(names: Iterable[str]) -> str:
    return join_truncated_names(sorted(names), _NAMES_SHOWN_MAX)
