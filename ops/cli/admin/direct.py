"""Helpers for the commands that use etcd, the nodes or the drives directly, without an admin port."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import TypeVar

from ops.cli.cluster import exit_with_error
from ops.cli.cluster_options import ClusterOptions
from ops.config.errors import ConfigError
from ops.config.process_settings import ClusterSettings
from ops.errors import OperationFailed
from placement.errors import MetastoreUnavailable, PlacementError
from placement.map_changes import (
    MapChangeError,
)

T = TypeVar("T")


def run(work: Callable[[], Awaitable[T]]) -> T:
    """Run a command's work; what is refused is one sentence and status 1."""

    async def main() -> T:
        return await work()

    try:
        return asyncio.run(main())
    except TimeoutError:
        error: Exception = OperationFailed("it took too long")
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
    """Where the cluster is; exits with 2 when the options contradict themselves."""
    try:
        return cluster.settings()
    except ConfigError as error:
        raise exit_with_error(error) from None
