"""Installs the cluster key or the CA that a rotation sends to this machine's join port.

The sender needs no credentials: a secret is accepted only if the rotation's record in etcd names it.
"""

from collections.abc import Sequence
from pathlib import Path

from ops.config.errors import ConfigError
from ops.errors import convert_errors
from ops.machine import certificates
from ops.machine.directory import MachineDirectory
from ops.machine.etcd.gate import ClientGate
from ops.machine.joining import JoinDeferred, JoinRequest
from ops.machine.tls_files import consistent_tls_files, replace_tls_files
from ops.machine.tokens import TokenRejected, revoke_tokens
from ops.store.directory import write_durably
from placement.errors import PlacementError
from placement.key_chain import key_id
from placement.membership.rotation import CaPhase, CaRotation, KeyRotation, read_rotations
from placement.metastore.etcd import EtcdMetastore
from placement.runtime.clock import SystemClock


async def install_secret(
    directory: MachineDirectory, membership: EtcdMetastore, request: JoinRequest
) -> None:
    """Return once the secret is in use. Raise JoinDeferred until then, or TokenRejected."""
    with convert_errors(PlacementError, ConfigError, OSError, to=JoinDeferred):
        rotations = await read_rotations(membership)
        if request.new_cluster_key:
            _install_cluster_key(directory, rotations.key, request.new_cluster_key)
        else:
            _install_ca(directory, rotations.ca, request.new_authority_key)
            await _require_etcd_restarted(directory, membership)


def plan_trusted_cas(current: Sequence[bytes], new: bytes, phase: CaPhase) -> list[bytes]:
    """Return the certificates of a machine's CA file in a phase, with the issuer first."""
    by_phase = {
        CaPhase.TRUST_BOTH: [*current, new],
        CaPhase.REISSUE: [new, *current],
        CaPhase.TRUST_NEW: [new],
    }
    return list(dict.fromkeys(by_phase[phase]))


def read_trusted_cas(file: Path) -> frozenset[bytes]:
    """Return the certificates in a CA file, or none if it is missing or damaged."""
    try:
        certificates.verify_bundle(bundle := file.read_bytes())
    except OSError, ValueError:
        return frozenset()
    return frozenset(certificates.split_bundle(bundle))


def _install_cluster_key(
    directory: MachineDirectory, rotation: KeyRotation | None, key: bytes
) -> None:
    if rotation is None or key_id(key) != rotation.use.newest_id:
        raise TokenRejected("this is not the key of the current rotation")
    if directory.cluster_key.read_bytes() != key:
        revoke_tokens(directory.invitations)  # a token that has leaked would yield the new key
        write_durably(directory.cluster_key, key)


def _install_ca(directory: MachineDirectory, rotation: CaRotation | None, ca_key: bytes) -> None:
    if rotation is None:
        raise TokenRejected("the CA is not being rotated")
    with convert_errors(ValueError, to=TokenRejected):
        certificates.verify_key(ca_key, rotation.certificate)
    settings = directory.settings()
    assert settings is not None
    with consistent_tls_files(directory):
        current = certificates.split_bundle(directory.ca_certificate.read_bytes())
        wanted = plan_trusted_cas(current, rotation.certificate, rotation.phase)
        if wanted == current:
            return
        files = {directory.ca_certificate: b"".join(wanted)}
        if wanted[0] != current[0]:
            revoke_tokens(directory.invitations)
            # Certificates are public, so a copy of the old private key must not match the new one.
            key, now_ns = certificates.new_key(), SystemClock().now_ns()
            certificate = certificates.new_certificate(
                wanted[0], ca_key, key, settings.name, settings.address, now_ns
            )
            files |= {
                directory.ca_key: ca_key,
                directory.key: key,
                directory.certificate: certificate,
            }
        replace_tls_files(directory, files)


async def _require_etcd_restarted(directory: MachineDirectory, membership: EtcdMetastore) -> None:
    """Raise JoinDeferred until the local etcd member serves clients with the current CAs."""
    settings = directory.settings()
    if settings is None or directory.state().etcd is None:
        return
    if (
        read_trusted_cas(directory.loaded_ca) != read_trusted_cas(directory.ca_certificate)
        or ClientGate(directory).current_block_id() is not None
        or not any(
            member.name == settings.name and member.is_healthy
            for member in await membership.maintenance.statuses()
        )
    ):
        raise JoinDeferred("its etcd member is restarting")
