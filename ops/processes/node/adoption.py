"""Handles the RPC that makes a node's new drive the replacement of a dead drive."""

import asyncio
import os
from collections.abc import Awaitable, Callable
from pathlib import Path

from ops.admin.drives.adoption import (
    DeadDrive,
    DriveReplacementError,
    FileOwner,
    prepare_replacement_drive,
)
from placement.errors import MetastoreUnavailable
from placement.ids import DriveId
from placement.membership.drive_paths import last_drive_at
from placement.metastore.interface import Metastore
from placement.rpc.server import Request
from storage_node.managed_node import ManagedNode
from storage_node.rpc import wire
from storage_node.rpc.wire import MessageDecoder

_decode_adopt_request: MessageDecoder[tuple[bytes, bool]] = MessageDecoder(tuple[bytes, bool])


def build_adopt_drive_handler(
    node: ManagedNode, membership: Metastore, name: str, cluster_id: bytes
) -> Callable[[Request], Awaitable[None]]:
    """Return the handler of `NodeVerb.ADOPT`, which makes a new drive replace a dead one.

    The handler only prepares the new drive for adoption, and the node then detects it
    automatically. It responds with an error message, or "" on success.
    """

    async def adopt(dead: DriveId, *, no_mount: bool) -> None:
        await node.refresh()
        drive_report = next((report for report in node.reports() if report.drive == dead), None)
        if drive_report is None:
            raise DriveReplacementError("the node no longer has this drive", "drive_not_on_node")
        served = await last_drive_at(membership, name, drive_report.path)
        if served is None or served.drive != dead:
            raise DriveReplacementError(
                f"the drive at {drive_report.path} has already been marked out. Restart the node to use "
                "the new drive",
                "drive_path_released",
                path=drive_report.path,
            )
        dead_drive = DeadDrive(
            dead,
            served.slot,
            drive_report.condition.value,
            cluster_id,
            FileOwner(os.geteuid(), os.getegid()),
        )
        await asyncio.to_thread(
            prepare_replacement_drive, Path(drive_report.path), dead_drive, no_mount=no_mount
        )

    async def handle(request: Request) -> None:
        drive, no_mount = _decode_adopt_request(request.header)
        try:
            await adopt(DriveId(drive), no_mount=no_mount)
        except DriveReplacementError as error:
            request.reply(wire.encode(str(error)), [wire.encode((error.code, error.values))])
        except MetastoreUnavailable as error:
            request.reply(wire.encode(str(error)))
        else:
            request.reply(wire.encode(""))

    return handle
