"""Encrypts the secrets in the metadata again, with a new cluster key."""

from collections.abc import Mapping
from typing import Any, Final

import msgspec

from gateway.kms.ring import KeyRing
from gateway.metadata import keys
from gateway.metadata.errors import SecretDecryptionFailed
from gateway.metadata.identities.key_revocation import is_store_root_key
from gateway.metadata.identities.ldap_records import LdapSettingsRecord
from gateway.metadata.records import (
    AccessKeyRecord,
    KmsKeyRecord,
    Record,
    RecordError,
    decode,
    encode,
)
from gateway.metadata.sealing import SealingKey
from gateway.metadata.settings.destinations import DestinationRecord
from gateway.metadata.settings.remotes import RemoteRecord
from gateway.metadata.sites.offsite import OffsiteRecord
from gateway.metadata.sites.records import SiteRecord
from ops.keeper.tolerant_reads import iter_readable
from ops.rotation.steps import NotYet, RotationContext
from placement.metastore.interface import (
    Metastore,
    Put,
    Range,
    Txn,
    key_unchanged_condition,
    prefix_end,
)
from placement.metastore.pages import iter_pages

_PAGE_KEYS: Final = 50
SEALED_FIELDS: Final[Mapping[bytes, tuple[type[Record], str]]] = {
    keys.KMS_KEYS: (KmsKeyRecord, "versions"),
    keys.ACCESS_KEYS: (AccessKeyRecord, "sealed_secret"),
    keys.DESTINATIONS: (DestinationRecord, "authorization"),
    keys.REMOTES: (RemoteRecord, "secret"),
    keys.LDAP_SETTINGS: (LdapSettingsRecord, "sealed_password"),
    keys.OFFSITE: (OffsiteRecord, "secret"),
    keys.SITE: (SiteRecord, "secret"),
}
"""The type of the records under each prefix, and the field that holds their secret."""


async def reseal_secrets(context: RotationContext, sealing_key: SealingKey) -> None:
    """Rewrite every record whose secret an earlier key has encrypted. Raises NotYet."""
    metastore, randomness = context.clients.metastore, context.clients.randomness
    ring = KeyRing(
        metastore, sealing_key=sealing_key, clock=context.clients.clock, randomness=randomness
    )

    def reseal(key: bytes, record: Record, field: str) -> Record:
        if isinstance(record, KmsKeyRecord):
            return ring.reseal(record)
        if isinstance(record, AccessKeyRecord):
            record = msgspec.structs.replace(record, sealing_key=sealing_key.name)
        sealed = getattr(record, field)
        return msgspec.structs.replace(
            record, **{field: sealed and sealing_key.reseal(sealed, key, randomness)}
        )

    has_conflicts = False
    for prefix, (kind, field) in SEALED_FIELDS.items():
        async for page in iter_pages(metastore, Range(prefix, prefix_end(prefix), _PAGE_KEYS)):
            compares, writes = [], []
            for found in page.kvs:
                try:
                    record = decode(kind, found.value)
                    if (changed := reseal(found.key, record, field)) != record:
                        compares.append(key_unchanged_condition(found.key, found.mod_revision))
                        writes.append(Put(found.key, encode(changed)))
                except (RecordError, SecretDecryptionFailed) as error:
                    context.report(
                        f"warning: the record {found.key!r} is damaged and stays as it is: {error}"
                    )
            if writes:
                has_conflicts |= not (
                    await metastore.txn(Txn(tuple(compares), tuple(writes)))
                ).succeeded
    if has_conflicts:
        raise NotYet("secrets have changed while they were being encrypted")


async def list_exposed_secrets(metastore: Metastore, before_ms: int) -> dict[str, list[str]]:
    """Name the secrets that work or can be enabled, and that a leaked key with a copy of the metadata reveals."""
    latest_ms = before_ms + 900_000  # the machines' clocks may differ

    async def read(prefix: bytes) -> list[Any]:
        kind, field = SEALED_FIELDS[prefix]
        found = iter_readable(metastore, kind, prefix, 1000)
        return [record async for _, record in found if getattr(record, field)]

    def is_exposed(key: AccessKeyRecord) -> bool:
        return not key.is_revoked and key.created_ms <= latest_ms and not is_store_root_key(key)

    return {
        "access_keys": [one.access_key for one in await read(keys.ACCESS_KEYS) if is_exposed(one)],
        "remotes": [one.name for one in await read(keys.REMOTES)],
        "destinations": [one.name for one in await read(keys.DESTINATIONS)],
        "passwords": [
            *("LDAP lookup account" for _ in await read(keys.LDAP_SETTINGS)),
            *("link to the other site" for _ in await read(keys.SITE)),
            *("secret key of the offsite copy" for _ in await read(keys.OFFSITE)),
        ],
    }
