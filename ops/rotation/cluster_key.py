"""Rotates the cluster key: as planned, after a leak, or to lock machines out (decision 0105)."""

import asyncio
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from msgspec.structs import replace

from gateway.metadata.identities.administrators import disable_administrator_keys
from gateway.metadata.identities.credentials import CredentialFactory
from gateway.metadata.identities.root_keys import change_root_keys, touch_root_account
from gateway.metadata.sealing import SealingKey
from ops.config.cluster_ports import machine_addresses
from ops.errors import OperationFailed
from ops.rotation.authority import advance_ca_rotation
from ops.rotation.delivery import deliver_cluster_key, find_processes_without_key, read_recipients
from ops.rotation.removal import (
    declare_drives_lost,
    find_machines_to_lock_out,
    remove_machines,
)
from ops.rotation.resealing import reseal_secrets
from ops.rotation.root_keys import save_newest_root_key
from ops.rotation.steps import NotYet, RotationContext
from ops.store.directory import flush_directory, write_durably
from ops.store.key_file import read_cluster_key
from placement.errors import MetastoreUnavailable, OutcomeUnknown
from placement.key_chain import KEY_SIZE_BYTES, KeyUse, encode_keys, key_id
from placement.membership.records import (
    CLUSTER,
    ClusterRecord,
    cluster_record,
    decode,
    encode,
    read_machines,
)
from placement.membership.rotation import KEY_ROTATION, KeyPhase, KeyRotation, read_rotations
from placement.metastore.interface import Put, Txn, key_unchanged_condition

SETTLE_SECONDS = 2.0
"""The time that processes get to notice a change of the key file or of the rotation's record."""


def switch_to_newest_key(rotation: KeyRotation, now_ms: int) -> KeyRotation:
    """Return the record in which only the new key authenticates. After a leak, all sessions end."""
    use = rotation.use
    retired = {} if rotation.is_leaked else use.retired_ms | {use.active_id: now_ms}
    phase = KeyPhase.REVOKE if rotation.is_leaked else KeyPhase.RESEAL
    return replace(rotation, use=KeyUse(use.newest_id, use.newest_id, retired), phase=phase)


async def rotate_cluster_key(
    context: RotationContext,
    export: Path,
    *,
    is_leaked: bool = False,
    machines: Collection[str] = (),
    export_only: bool = False,
) -> KeyRotation:
    """Rotate to a new key, which is first written to `export`. Raises OperationFailed and OSError.

    If that file exists, continue the rotation that wrote it. `machines` do not get the key.
    """
    context.require_finished_upgrade()
    if not await asyncio.to_thread(export.exists):
        await _begin(context, export, machines, is_leaked=is_leaked)
    cluster_key = read_cluster_key(export)
    rotation = (await read_rotations(context.clients.membership)).key
    if (
        rotation is None
        or rotation.use.newest_id != key_id(cluster_key)
        or not rotation.locked_out.keys() >= set(machines)
        or (is_leaked and not rotation.is_leaked)
    ):
        raise OperationFailed(
            f"{export} exists, but does not belong to this rotation: name a new file"
        )
    if export_only:
        return rotation
    if rotation.phase is KeyPhase.FINISHED:
        if rotation.locked_out.keys() & (await read_machines(context.clients.membership)).keys():
            raise OperationFailed(
                f"a machine has joined again since the lock-out that wrote {export}: name a new file"
            )
        context.report(
            f"the rotation to {export} had finished already. For another one, name a new file"
        )
    await context.repeat(_KeyRotationSteps(context, cluster_key).advance)
    return rotation


async def _begin(
    context: RotationContext, export: Path, machines: Collection[str], *, is_leaked: bool
) -> None:
    clients, chain = context.clients, context.clients.key_chain
    rotations = await read_rotations(clients.membership)
    if rotations.locked_out and not machines:
        raise OperationFailed(
            "a lock-out is unfinished: run `ostraka admin secrets lock-out` again"
        )
    if not chain.accepted:
        raise OperationFailed(
            "this machine lacks the current cluster key: name the file of the last rotation"
        )
    locked_out = await find_machines_to_lock_out(context, machines) if machines else {}
    cluster_key = encode_keys((*chain.keys, clients.randomness.token(KEY_SIZE_BYTES)))
    draft = _write_draft(context, export, cluster_key)
    unfinished = rotations.unfinished_key
    rotation = KeyRotation(
        use=replace(chain.use, newest_id=key_id(cluster_key)),
        phase=KeyPhase.DISTRIBUTE,
        started_ms=clients.clock.machine_ms(),
        is_leaked=is_leaked or (unfinished is not None and unfinished.is_leaked),
        locked_out=locked_out,
    )
    if rotation.is_leaked and context.machine is not None:
        known = machine_addresses((await read_machines(context.etcd)).values())
        trusted = (await read_recipients(context)).keys() - locked_out.keys()
        rotation = replace(
            rotation, recipients={name: known[name] for name in known if name in trusted}
        )
        context.report(f"these machines get the new key: {', '.join(rotation.recipients)}")

    async def record_start() -> bool:
        if (await read_rotations(clients.membership)).key != rotation:
            await context.write_record(KEY_ROTATION, rotations.key_revision, rotation)
        return True

    await context.repeat(record_start)
    # Without the file, a repeated command starts over, and no machine gets the recorded key.
    flush_directory(draft.rename(export).parent)
    context.report(
        f"the new cluster key is in {export}. Keep that file safe, away from this machine"
    )
    if context.machine is None and context.serve_directory is None:
        context.report("now copy it over the key file of every node, gateway and keeper")


def _write_draft(context: RotationContext, export: Path, cluster_key: bytes) -> Path:
    directory = context.directory
    if directory is not None and export.resolve().is_relative_to(directory.resolve()):
        raise OperationFailed(
            f"{export} would be lost together with {directory}: name a file elsewhere"
        )
    draft = export.with_name(f"{export.name}.partial")
    write_durably(draft, cluster_key)
    return draft


class _KeyRotationSteps:
    """Does the work of the phase that the rotation's record names."""

    def __init__(self, context: RotationContext, cluster_key: bytes) -> None:
        self._context = context
        self._clients = context.clients
        self._cluster_key = cluster_key
        self._sealing_key = SealingKey(cluster_key)

    async def advance(self) -> bool:
        """Do the next step, and return whether the rotation has finished. Raises NotYet."""
        rotations = await read_rotations(self._clients.membership)
        rotation = rotations.key
        if rotation is None or rotation.use.newest_id != key_id(self._cluster_key):
            raise OperationFailed("another rotation of the cluster key has replaced this one")
        self._clients.key_chain.update(self._cluster_key, rotation.use)
        if rotation.phase is KeyPhase.FINISHED:
            return True
        work = {
            KeyPhase.DISTRIBUTE: self._switch_at_once if rotation.locked_out else self._distribute,
            KeyPhase.REVOKE: self._revoke,
            KeyPhase.RESEAL: self._reseal,
            KeyPhase.REPLACE_CA: self._replace_ca,
            KeyPhase.REMOVE_DRIVES: self._remove_drives,
        }
        if (changed := await work[rotation.phase](rotation)) != rotation:
            await self._context.write_record(KEY_ROTATION, rotations.key_revision, changed)
        return False

    async def _distribute(self, rotation: KeyRotation) -> KeyRotation:
        context = self._context
        if missing := await deliver_cluster_key(context, self._cluster_key):
            raise NotYet(*missing)
        await self._clients.clock.sleep(SETTLE_SECONDS)
        if missing := await find_processes_without_key(context, rotation.use.newest_id):
            raise NotYet(*missing)
        await self._update_key_check()
        context.report("all processes have the new key")
        return switch_to_newest_key(rotation, self._clients.clock.machine_ms())

    async def _switch_at_once(self, rotation: KeyRotation) -> KeyRotation:
        """Wait for no machine but this one, without whose key the command could not continue."""
        assert self._context.machine is not None
        missing = await deliver_cluster_key(self._context, self._cluster_key)
        if read_cluster_key(self._context.machine.cluster_key) != self._cluster_key:
            raise NotYet(*missing)
        for reason in missing:
            self._context.report(f"continuing without {reason}")
        return switch_to_newest_key(rotation, self._clients.clock.machine_ms())

    async def _revoke(self, rotation: KeyRotation) -> KeyRotation:
        context, clients = self._context, self._clients
        if rotation.locked_out:
            # etcd refuses while another member is off. Replacing the CA waits for that machine.
            with suppress(MetastoreUnavailable, OutcomeUnknown):
                await remove_machines(context, rotation.locked_out)
        # A machine that is off must not delay this, so the delivery is only checked later.
        delivery = asyncio.create_task(deliver_cluster_key(context, self._cluster_key))
        try:
            factory = CredentialFactory(
                clock=clients.clock, randomness=clients.randomness, sealing_key=self._sealing_key
            )
            await change_root_keys(clients.metastore, factory, keep=0, add=True)
            await save_newest_root_key(context, factory)
            context.report("all sessions have ended, and root has new keys")
            if deleted := await disable_administrator_keys(clients.metadata.identities):
                context.report(
                    f"deleted the keys of administrators and observers: {', '.join(deleted)}"
                )
        finally:
            await delivery
        return replace(rotation, phase=KeyPhase.RESEAL)

    async def _reseal(self, rotation: KeyRotation) -> KeyRotation:
        await self._clients.clock.sleep(SETTLE_SECONDS)
        await reseal_secrets(self._context, self._sealing_key)
        await touch_root_account(self._clients.metastore)
        self._context.report("the stored secrets are encrypted with the new key")
        return replace(
            rotation, phase=KeyPhase.REPLACE_CA if rotation.locked_out else KeyPhase.FINISHED
        )

    async def _replace_ca(self, rotation: KeyRotation) -> KeyRotation:
        context = self._context
        if missing := await deliver_cluster_key(context, self._cluster_key):
            raise NotYet(
                *missing,
                "so etcd still accepts the old certificates. Start what is off, or lock it out too",
            )
        await remove_machines(context, rotation.locked_out)
        is_done = await advance_ca_rotation(context, self._cluster_key)
        return replace(rotation, phase=KeyPhase.REMOVE_DRIVES) if is_done else rotation

    async def _remove_drives(self, rotation: KeyRotation) -> KeyRotation:
        context = self._context
        await remove_machines(context, rotation.locked_out)  # now they cannot register again
        await self._update_key_check()
        await declare_drives_lost(context, rotation.locked_out)
        return replace(rotation, phase=KeyPhase.FINISHED)

    async def _update_key_check(self) -> None:
        """Keep processes, and restores of later snapshots, from starting with an earlier key."""
        for store in (self._clients.metastore, self._clients.membership):
            (found,) = await store.get_many([CLUSTER])
            if found is None:
                raise OperationFailed("the metadata has no record of its cluster")
            known = decode(ClusterRecord, found.value)
            wanted = cluster_record(known.cluster_id, known.incarnation, self._cluster_key)
            txn = Txn(
                (key_unchanged_condition(CLUSTER, found.mod_revision),),
                (Put(CLUSTER, encode(wanted)),),
            )
            if wanted != known and not (await store.txn(txn)).succeeded:
                raise NotYet("the cluster's record has changed")
