"""Serves the newest complete metadata snapshot from the drives, for `ostraka admin backup`."""

from typing import Final

import msgspec

from gateway.blobs.errors import ObjectsError
from gateway.metadata import keys
from gateway.metadata.records import AccountRecord, decode, encode
from gateway.metadata.snapshots import SnapshotPart
from ops.admin.errors import AdminError
from ops.config.cluster_ports import machine_addresses
from ops.keeper.tolerant_reads import iter_readable, try_decode
from ops.rebuild.backup_file import BackupPart
from ops.rebuild.plan import RestorePlan, candidate_plans
from ops.store.clients import Clients
from placement.membership.records import read_machines

PAGE_KEYS: Final = 256


class SnapshotIndex(msgspec.Struct, frozen=True):
    """The newest metadata snapshot's parts, and the address of each `ostraka up` machine."""

    cluster_id: str
    incarnation: int
    revision: int
    as_of_ms: int
    parts: list[BackupPart]
    machines: dict[str, str] = {}
    lacks_rotation: bool = False
    """Whether keys may have been replaced after `revision`."""


class SnapshotPartData(msgspec.Struct, frozen=True):
    """The content of one part of a metadata snapshot. JSON carries it as base64."""

    data: bytes


async def read_snapshot_index(clients: Clients) -> SnapshotIndex:
    """Return the newest snapshot's identity and its parts in order. Raises AdminError."""
    plan = await _load_restore_plan(clients)
    end = plan.end
    records = (await read_machines(clients.membership)).values()
    return SnapshotIndex(
        cluster_id=end.cluster_id.hex(),
        incarnation=end.incarnation,
        revision=end.last_revision,
        as_of_ms=end.as_of_ms,
        lacks_rotation=await _lacks_rotation(clients, end),
        machines=machine_addresses(records),
        parts=[
            BackupPart(
                number=part.number,
                part=part.part,
                digest=part.digest.hex(),
                record=encode(part).hex(),
            )
            for part in plan.parts
        ],
    )


async def _lacks_rotation(clients: Clients, end: SnapshotPart) -> bool:
    """Compare the snapshot with root's record, which every rotation rewrites."""
    (found,) = await clients.metastore.get_many([keys.account(keys.ROOT_ACCOUNT_ID)])
    if found is None or found.mod_revision <= end.last_revision:
        return False
    root = try_decode(AccountRecord, found)
    return len(clients.key_chain.keys) > 1 or bool(root and root.retired_keys)


async def read_snapshot_part(clients: Clients, number: int, part: int) -> SnapshotPartData:
    try:
        key = keys.snapshot_part_key(number, part)
    except OverflowError:
        message, fields = "The number or the part is out of range.", "number, part"
        raise AdminError(422, "InvalidInput", message, "invalid_fields", fields=fields) from None
    (found,) = await clients.metastore.get_many([key])
    if found is None:
        raise AdminError(
            404,
            "NoSuchEntity",
            "A newer metadata snapshot has replaced this one. Start the backup again.",
            "snapshot_replaced",
        )
    try:
        data = await clients.objects.read_bytes(decode(SnapshotPart, found.value).data)
    except ObjectsError as error:
        raise AdminError(
            503,
            "ServiceUnavailable",
            f"The metadata snapshot cannot be read now: {error}.",
            "snapshot_unreadable",
        ) from error
    return SnapshotPartData(data)


async def _load_restore_plan(clients: Clients) -> RestorePlan:
    # The plan works without an unreadable part, or there is no plan.
    parts = iter_readable(clients.metastore, SnapshotPart, keys.SNAPSHOT_PARTS, PAGE_KEYS)
    found = [part async for _, part in parts]
    plan = next(candidate_plans(found), None)
    if plan is None:
        raise AdminError(
            409,
            "NotReady",
            "The metadata has not been copied to the drives yet. That takes some seconds "
            "after the first start.",
            "no_snapshot",
        )
    return plan
