"""Opens a node's drives, either in this process or in its drive processes."""

from collections.abc import Callable, Mapping
from typing import NamedTuple

from ops.errors import OperationFailed, convert_errors
from ops.processes.drives.callbacks import DriveCallbacks
from ops.processes.drives.divided_node import DividedNode
from ops.processes.drives.pool import DriveProcessPool
from ops.runtime.process_metrics import ProcessResourceUsage
from placement.key_chain import KeyChain
from placement.rpc.server import ChildServers, Handler, RpcServer
from placement.runtime.clock import SystemClock, SystemRandomness
from storage_node.drive.lock import PrelockedFiles
from storage_node.drive.supervisor import NodeConfig, OnAdopted
from storage_node.formats.identity import DriveRejected
from storage_node.managed_node import ManagedNode
from storage_node.node import Node
from storage_node.rpc.server import build_node_rpc_handlers


class OpenedNode(NamedTuple):
    """A node, and what its process needs to serve and monitor it."""

    node: ManagedNode
    handlers: Mapping[int, Handler]
    children: ChildServers | None = None
    child_usage: Callable[[], tuple[ProcessResourceUsage, ...]] = tuple

    def build_server(self, more_handlers: Mapping[int, Handler], name: str) -> RpcServer:
        return RpcServer({**self.handlers, **more_handlers}, name=name, children=self.children)


async def open_node(
    pool: DriveProcessPool,
    config: NodeConfig,
    files: PrelockedFiles,
    on_adopted: OnAdopted,
    *,
    keys: KeyChain | None = None,
    keeps_log: bool = False,
) -> OpenedNode:
    """Open the drives. Clients must prove that they have `keys`. Raises OperationFailed."""
    with convert_errors(DriveRejected, to=OperationFailed):
        if not pool.channels:
            clock, randomness = SystemClock(), SystemRandomness()
            node = await Node.open(
                config, files, clock, randomness, on_adopted=on_adopted, keeps_log=keeps_log
            )
            return OpenedNode(node, build_node_rpc_handlers(node))
        divided = DividedNode(pool, DriveCallbacks(config.admission, on_adopted), keys)
        try:
            await divided.open(config, files.locks, keeps_log=keeps_log)
        except BaseException:
            await divided.close()
            raise
        return OpenedNode(divided, divided.handlers, divided, divided.process_usage)
