"""The records of the last rotation of the cluster key, and of an unfinished rotation of the CA."""

import logging
from enum import IntEnum
from typing import Final, NamedTuple

import msgspec

from placement.key_chain import KeyUse
from placement.membership.records import ROTATIONS, MembershipError, MembershipRecord, decode
from placement.metastore.interface import KeyValue, Metastore

KEY_ROTATION: Final = ROTATIONS + b"key"
CA_ROTATION: Final = ROTATIONS + b"ca"
_log = logging.getLogger("ostraka.membership")


class KeyPhase(IntEnum):
    """The work that a rotation of the cluster key does next."""

    DISTRIBUTE = 1
    REVOKE = 2
    """Replace the credentials that a leaked key reveals."""
    RESEAL = 3
    REPLACE_CA = 4
    REMOVE_DRIVES = 5
    FINISHED = 6


class KeyRotation(MembershipRecord, frozen=True, kw_only=True):
    use: KeyUse
    phase: KeyPhase
    started_ms: int
    is_leaked: bool = False
    locked_out: dict[str, str] = msgspec.field(default_factory=dict)
    """The etcd peer URLs of the machines that must not get the new key, by name."""
    recipients: dict[str, str] = msgspec.field(default_factory=dict)
    """After a leak under `up`, the addresses of the only machines that may get new keys."""


class CaPhase(IntEnum):
    """The change that every machine must make before a rotation of the CA continues."""

    TRUST_BOTH = 1
    REISSUE = 2
    TRUST_NEW = 3


class CaRotation(MembershipRecord, frozen=True, kw_only=True):
    """The new CA. Its private key is encrypted with the cluster key that has the ID `key_id`."""

    certificate: bytes
    sealed_key: bytes
    key_id: str
    phase: CaPhase


class Rotations(NamedTuple):
    """Both records, and the revisions of their last changes, which are 0 for a missing record."""

    key: KeyRotation | None
    ca: CaRotation | None
    key_revision: int
    ca_revision: int

    @property
    def unfinished_key(self) -> KeyRotation | None:
        return self.key if self.key and self.key.phase is not KeyPhase.FINISHED else None

    @property
    def unfinished_command(self) -> str:
        """The command of `ostraka admin secrets` that has yet to finish, or ""."""
        if self.unfinished_key:
            return "lock-out" if self.locked_out else "rotate-cluster-key"
        return "rotate-ca" if self.ca else ""

    @property
    def locked_out(self) -> dict[str, str]:
        """The machines of an unfinished lock-out. Afterwards their names are free again."""
        return self.unfinished_key.locked_out if self.unfinished_key else {}


async def read_rotations(membership: Metastore) -> Rotations:
    key, ca = await membership.get_many([KEY_ROTATION, CA_ROTATION])
    return Rotations(
        _decode_or_ignore(KeyRotation, key),
        _decode_or_ignore(CaRotation, ca),
        key.mod_revision if key else 0,
        ca.mod_revision if ca else 0,
    )


def _decode_or_ignore[Record: MembershipRecord](
    kind: type[Record], found: KeyValue | None
) -> Record | None:
    """Treat a damaged record as missing, so that only the newest key is accepted."""
    try:
        return None if found is None else decode(kind, found.value)
    except MembershipError as error:
        _log.error("the record of a rotation is ignored until the next one replaces it: %s", error)
        return None
