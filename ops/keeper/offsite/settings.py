"""Keeps the identities and settings at the provider, in shares so that a change rewrites few."""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from hashlib import sha256
from typing import Final
from zlib import crc32

from gateway.metadata import keys
from gateway.metadata.errors import SecretDecryptionFailed
from gateway.metadata.records import BucketRecord, RecordError, decode
from gateway.metadata.sites.saved_settings import SETTINGS_FAMILIES, is_setting, to_saved
from ops.keeper.batches import chunks
from ops.keeper.offsite.layout import SETTINGS, CopyDamaged, SettingsShare, StoredData
from ops.keeper.offsite.provider import Provider
from ops.keeper.sites.copy_tasks import describe_failure
from ops.keeper.sites.local import LocalSite
from placement.errors import RevisionCompacted
from placement.metastore.interface import OPERATIONS_MAX, KeyValue, Range, prefix_end
from placement.metastore.pages import iter_pages
from placement.runtime.supervised_tasks import gather_all

_SHARES: Final = 32
_PAGE_KEYS: Final = 200


async def read_share(provider: Provider, data: StoredData) -> dict[bytes, bytes]:
    found = await provider.find("GET", data.name, data.version)
    if found is None or sha256(found.body).digest() != data.sha256:
        raise CopyDamaged(f"{data.name} is missing or damaged at the provider")
    return provider.cipher.open(data.name, SettingsShare, found.body).records


async def read_settings(provider: Provider, shares: Sequence[StoredData]) -> dict[bytes, bytes]:
    found = await gather_all(read_share(provider, each) for each in shares)
    return {key: value for share in found for key, value in share.items()}


class SettingsMirror:
    """The saved settings of one revision. A record in `errors` keeps its last readable value.

    A deleted bucket stays until the objects have caught up, because it may have moved to another.
    """

    def __init__(self, site: LocalSite, provider: Provider) -> None:
        self._site = site
        self._provider = provider
        self._shares: list[dict[bytes, bytes]] = [{} for _ in range(_SHARES)]
        self._stored: dict[int, StoredData] = {}
        self._revision = 0
        self._deleted_buckets: dict[bytes, int] = {}
        """The revision at which each bucket that is still saved was first found to be deleted."""
        self.errors: dict[bytes, str] = {}

    @property
    def has_changed(self) -> bool:
        return len(self._stored) < _SHARES

    @property
    def awaited_revision(self) -> int:
        return max(self._deleted_buckets.values(), default=0)

    def drop_deleted_buckets(self, copied_revision: int) -> None:
        """Drop those whose turn has come, that have lost their owner, or that have a new name."""
        for key, revision in list(self._deleted_buckets.items()):
            bucket = decode(BucketRecord, self._share_of(key)[key])
            owner, name = keys.account(bucket.owner), self._site.bucket_names.get(bucket.bucket_id)
            is_renamed = name is not None and keys.bucket(name) != key
            if revision <= copied_revision or is_renamed or owner not in self._share_of(owner):
                self._store(key, None)

    def _share_of(self, key: bytes) -> dict[bytes, bytes]:
        return self._shares[crc32(key) % _SHARES]

    async def is_sample_intact(self, turn: int) -> bool:
        data = self._stored.get(number := turn % _SHARES)
        return (
            data is None
            or await self._provider.is_current(data)
            or self._stored.get(number) != data
        )

    async def load(self, shares: Sequence[StoredData]) -> int:
        """Start from what the provider has, and return the number of shares that it has lost."""

        async def load_one(number: int, data: StoredData) -> None:
            with suppress(CopyDamaged):
                self._shares[number] = await read_share(self._provider, data)
                intact.add(number)
                if await self._provider.is_current(data):
                    self._stored[number] = data

        self._deleted_buckets.clear()
        self._stored, self._revision, intact = {}, 0, set[int]()
        await gather_all(load_one(*each) for each in enumerate(shares))
        return len(shares) - len(intact)

    async def refresh(self, changed: Iterable[bytes], listed: int, revision: int) -> None:
        """Advance to `revision` or later. `changed` are the further changes up to `listed`."""
        if revision <= self._revision:
            return
        known, self._revision = self._revision, 0  # after a failure, everything is read again
        if known and listed == revision:
            # The journal omits the admin grants, because a standby has its own.
            wanted = sorted({*filter(is_setting, changed), *self.errors, keys.ADMIN_GRANTS})
            with suppress(RevisionCompacted):
                for some in chunks(wanted, OPERATIONS_MAX):
                    found = await self._site.metastore.read(
                        [Range(k, revision=revision) for k in some]
                    )
                    for key, result in zip(some, found, strict=True):
                        self._apply(key, next(iter(result.kvs), None), revision)
                self._revision = revision
                return
        self._revision = await self._read_all()

    async def _read_all(self) -> int:
        metastore = self._site.metastore
        revision = (await metastore.range(Range(keys.OFFSITE, keys_only=True))).revision
        unseen = set(self.errors).union(*self._shares)
        for family in SETTINGS_FAMILIES:
            records = Range(family, prefix_end(family), _PAGE_KEYS, revision=revision)
            async for page in iter_pages(metastore, records):
                for kv in page.kvs:
                    if is_setting(kv.key):
                        unseen.discard(kv.key)
                        self._apply(kv.key, kv, revision)
        for key in unseen:
            self._apply(key, None, revision)
        return revision

    def _apply(self, key: bytes, found: KeyValue | None, revision: int) -> None:
        site, saved = self._site, self._share_of(key).get(key)
        try:
            value = (
                None
                if found is None
                else to_saved(key, found.value, site.context.metadata.credentials.open)
            )
        except (RecordError, SecretDecryptionFailed) as error:
            self.errors[key] = describe_failure(site, key, error)
            value = saved
        else:
            self.errors.pop(key, None)
        if saved and value is None and key.startswith(keys.BUCKETS):
            self._deleted_buckets.setdefault(key, revision)
        else:
            self._store(key, value)

    def _store(self, key: bytes, value: bytes | None) -> None:
        site, number = self._site, crc32(key) % _SHARES
        self._deleted_buckets.pop(key, None)
        if value != self._shares[number].pop(key, None):
            self._stored.pop(number, None)
        if value is not None:
            self._shares[number][key] = value
            if key.startswith(keys.BUCKETS):
                name = key.removeprefix(keys.BUCKETS).decode()
                site.bucket_names[decode(BucketRecord, value).bucket_id] = name

    async def upload(self) -> tuple[StoredData, ...]:
        """Write the shares that have changed, and return all of them."""

        async def write(number: int) -> None:
            share = SettingsShare(records=self._shares[number])
            self._stored[number] = await self._provider.write_record(f"{SETTINGS}{number}", share)

        await gather_all(map(write, set(range(_SHARES)) - self._stored.keys()))
        return tuple(self._stored[number] for number in range(_SHARES))
