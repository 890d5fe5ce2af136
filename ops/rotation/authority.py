"""Rotates the CA of an `ostraka up` cluster, one machine at a time in each of three phases."""

from functools import partial

import msgspec

from gateway.metadata.sealing import SealingKey
from ops.errors import OperationFailed
from ops.machine import certificates
from ops.machine.joining import JoinRequest
from ops.rotation.delivery import read_recipients, send_to_machine
from ops.rotation.steps import NotYet, RotationContext
from placement.key_chain import key_id
from placement.membership.rotation import CA_ROTATION, CaPhase, CaRotation, read_rotations

_PHASE_REPORTS = {
    CaPhase.TRUST_BOTH: "all machines trust the new CA",
    CaPhase.REISSUE: "all machines have certificates from the new CA",
    CaPhase.TRUST_NEW: "no machine trusts the old CA any more",
}


async def rotate_ca(context: RotationContext) -> None:
    """Start or continue a planned rotation. Raises OperationFailed."""
    context.require_finished_upgrade()
    if context.machine is None:
        raise OperationFailed(
            "only `ostraka up` has its own CA. Elsewhere, replace the certificate files, which are reloaded"
        )

    async def step() -> bool:
        if (await read_rotations(context.etcd)).unfinished_key:
            raise OperationFailed(
                "a rotation of the cluster key or a lock-out is unfinished: run its command again first"
            )
        statuses = await context.etcd.maintenance.statuses()
        if failing := [one.name for one in statuses if not one.is_healthy]:
            # Restarting another member could cost etcd its quorum.
            raise NotYet(*(f"machine {name}: its etcd member is not ready" for name in failing))
        return await advance_ca_rotation(context, context.clients.key_chain.cluster_key)

    await context.repeat(step)


async def advance_ca_rotation(context: RotationContext, cluster_key: bytes) -> bool:
    """Complete one phase, and return whether it was the last. Raises NotYet."""
    rotations, sealing_key = await read_rotations(context.etcd), SealingKey(cluster_key)
    rotation, clients = rotations.ca, context.clients
    write = partial(context.write_record, CA_ROTATION, rotations.ca_revision)
    # Whoever has an earlier cluster key may know the CA of a rotation that began under it.
    if rotation is None or rotation.key_id != key_id(cluster_key):
        ca_key = certificates.new_key()
        await write(
            CaRotation(
                certificate=certificates.new_ca(ca_key),
                sealed_key=sealing_key.seal(ca_key, CA_ROTATION, clients.randomness),
                key_id=key_id(cluster_key),
                phase=CaPhase.TRUST_BOTH,
            )
        )
        return False
    ca_key, _ = sealing_key.open_token(rotation.sealed_key, CA_ROTATION)
    for machine in (await read_recipients(context)).items():
        if reason := await send_to_machine(
            context, *machine, JoinRequest(new_authority_key=ca_key)
        ):
            raise NotYet(reason)
    is_last = rotation.phase is CaPhase.TRUST_NEW
    await write(
        None if is_last else msgspec.structs.replace(rotation, phase=CaPhase(rotation.phase + 1))
    )
    context.report(_PHASE_REPORTS[rotation.phase])
    return is_last
