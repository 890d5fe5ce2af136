"""Lets a node of a cluster say on a new drive of its own that it takes the place of a dead one: for the admin port
of any gateway."""

import asyncio
import os
from collections.abc import Awaitable, Callable
from pathlib import Path

from ops.admin.drives.adoption import AdoptionRefused, DeadDrive, Owner, prepare
from placement.errors import MetastoreUnavailable
from placement.ids import DriveId
from placement.membership.drive_paths import last_drive_at
from placement.metastore.interface import Metastore
from placement.rpc.server import Request
from storage_node.node import Node
from storage_node.rpc import wire
from storage_node.rpc.wire import MessageDecoder

_read: MessageDecoder[tuple[bytes, bool]] = MessageDecoder(tuple[bytes, bool])


def adoption_of(
    node: Node, metastore: Metastore, name: str, cluster_id: bytes
) -> Callable[[Request], Awaitable[None]]:
    """Answers `Verb.ADOPT`: why not, or "". The node finds the new drive by itself then."""

    async def adopt(dead: DriveId, *, no_mount: bool) -> None:
        found = next((report for report in node.reports() if report.drive == dead), None)
        if found is None:
            raise AdoptionRefused("this machine has no such drive any more", "drive_not_on_node")
        served = await last_drive_at(metastore, name, found.path)
        if served is None or served.drive != dead:
            raise AdoptionRefused(
                f"{found.path} was given up already: start the node again, and it takes the new drive",
                "drive_path_released",
                path=found.path,
            )
        told = DeadDrive(
            dead,
            served.slot,
            found.condition.value,
            cluster_id,
            Owner(os.geteuid(), os.getegid()),
        )
        await asyncio.to_thread(prepare, Path(found.path), told, no_mount=no_mount)

    async def handle(request: Request) -> None:
        drive, no_mount = _read(request.header)
        try:
            await adopt(DriveId(drive), no_mount=no_mount)
        except AdoptionRefused as error:
            request.reply(wire.encode(str(error)), [wire.encode((error.code, error.values))])
        except MetastoreUnavailable as error:
            request.reply(wire.encode(str(error)))
        else:
            request.reply(wire.encode(""))

    return handle
