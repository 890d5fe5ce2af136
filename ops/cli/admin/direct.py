"""Helpers for commands that bypass the admin port and use etcd, nodes or drives directly."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import TypeVar

from ops.cli.cluster import exit_with_error
from ops.cli.cluster_options import ClusterOptions
from ops.config.errors import ConfigError
from ops.config.process_settings import ClusterSettings
from ops.errors import OperationFailed
from placement.errors import MetastoreUnavailable, PlacementError
from placement.map_changes import MapChangeError

T = TypeVar("T")


def run(work: Callable[[], Awaitable[T]]) -> T:
    """Run a command's coroutine. On an expected error, print its message and exit with status 1."""

    async def main() -> T:
        return await work()

    try:
        return asyncio.run(main())
    except TimeoutError:
        error: Exception = OperationFailed("the operation timed out")
    except (
        OperationFailed,
        MapChangeError,
        ConfigError,
        MetastoreUnavailable,
        PlacementError,
    ) as refused:
        error = refused
    raise exit_with_error(error, status=1)


def settings_of(cluster: ClusterOptions) -> ClusterSettings:
    """Return the cluster's settings. Exit with status 2 if the options are inconsistent."""
    try:
        return cluster.settings()
    except ConfigError as error:
        raise exit_with_error(error) from None
