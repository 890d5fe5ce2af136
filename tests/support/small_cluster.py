"""The cluster that most tests of several processes use."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.support.cluster_clients import client_of
from tests.support.local_cluster import LocalCluster

DEFAULTS: dict[str, Any] = {
    "etcd_members": 1,
    "nodes": 3,
    "drives_per_node": 2,
    "gateways": 1,
    "scheme": "4+2",
    "etcd_options": ("--unsafe-no-fsync",),
}


@contextmanager
def small_cluster(
    directory: Path,
    *,
    bucket: str = "",
    constants: Mapping[str, float] | None = None,
    **options: Any,
) -> Iterator[LocalCluster]:
    """Run a cluster for the duration of the block, with `bucket` if one is named.

    `options` are those of `LocalCluster`, and override `DEFAULTS`.
    """
    cluster = LocalCluster(directory, **(DEFAULTS | options))
    cluster.constants.update(constants or {})
    with cluster:
        if bucket:
            client_of(cluster).create_bucket(Bucket=bucket)
        yield cluster
