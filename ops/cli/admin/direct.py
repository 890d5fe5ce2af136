"""Helpers for commands that bypass the admin port and use etcd, nodes or drives directly."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

from ops.cli.cluster_options import ClusterOptions
from ops.config.errors import ConfigError
from ops.errors import OperationFailed
from ops.store.clients import Clients
from ops.store.session import cluster_session
from placement.errors import PlacementError


def run[T](work: Coroutine[Any, Any, T]) -> T:
    """Run a command's coroutine. Raises OperationFailed for any expected error."""
    try:
        return asyncio.run(work)
    except TimeoutError:
        raise OperationFailed("the operation timed out") from None
    except (ConfigError, PlacementError) as error:
        raise OperationFailed(str(error)) from None


def run_in_cluster[T](cluster: ClusterOptions, work: Callable[[Clients], Awaitable[T]]) -> T:
    """Connect to a cluster's etcd and nodes, and `run` a command with their clients."""
    settings = cluster.settings()

    async def connected() -> T:
        async with cluster_session(settings) as clients:
            return await work(clients)

    return run(connected())
