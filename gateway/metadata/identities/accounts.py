"""Accounts and their root access keys, and the lookup of access keys to principals."""

import re
from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from gateway.domain.identity.access_keys import ACCESS_KEY_PATTERN, ACCESS_KEY_RULE, SECRET_PATTERN
from gateway.metadata import keys
from gateway.metadata.errors import (
    AccountExists,
    AccountInUse,
    AccountInvalid,
    NoSuchAccount,
    SessionExpired,
    TooMuchContention,
)
from gateway.metadata.identities.callers import (
    load_entity_principal,
    load_service_account_principal,
    load_session_principal,
    load_session_provenance,
    root_principal,
)
from gateway.metadata.identities.credentials import CredentialFactory, digest_key_secret
from gateway.metadata.identities.key_writes import build_key_write
from gateway.metadata.identities.records import SessionRecord, count_revocations
from gateway.metadata.identities.root_keys import digest_root_key
from gateway.metadata.identities.sessions import SessionTokens
from gateway.metadata.records import AccessKeyRecord, AccountRecord, decode, encode
from gateway.metadata.transactions import blob_groups
from gateway.metadata.transactions.retry import Transactions
from gateway.s3.message import Principal, Provenance
from placement.errors import OutcomeUnknown
from placement.metastore.interface import (
    DeleteRange,
    Metastore,
    Operation,
    Put,
    Range,
    Txn,
    key_absent_condition,
    key_unchanged_condition,
    prefix_empty_condition,
    prefix_end,
)
from placement.metastore.pages import iter_keys_with_prefix
from placement.runtime.clock import Clock, Randomness

IDENTITIES_CACHED_MAX = 10_000
IDENTITY_AGE_SECONDS_MAX = 5.0
"""Maximum age of a cached identity.

The watch normally reports changes within milliseconds. If it is broken or late, requests of a
deleted account are rejected after this time at the latest.
"""

_NAME_PATTERN = re.compile(r"[A-Za-z0-9+=,.@_-]{1,64}")
_EMAIL_PATTERN = re.compile(r"[^\s@\x00-\x1f]{1,64}@[^\s@\x00-\x1f]{1,189}")
_SESSION_CACHE_PREFIX = "token:"
"""Prefix of session tokens in the cache. It cannot clash, because access keys contain no colon."""
_PAGE_SIZE = 500


class Identity(NamedTuple):
    """The principal that an access key belongs to, and the key's secret."""

    principal: Principal
    secret: str

    def __repr__(self) -> str:
        return f"Identity({self.principal.access_key!r})"


class _CachedIdentity(NamedTuple):
    identity: Identity
    read_at: float
    expires_ms: int = 0
    """When the access key expires, or 0 if it never does."""


class CreatedAccount(msgspec.Struct, frozen=True):
    """A newly created account. This is the only time that its secret key is revealed."""

    record: AccountRecord
    access_key: str
    secret_key: str

    def __repr__(self) -> str:
        return f"CreatedAccount({self.record.name!r}, {self.access_key!r})"


class Accounts:
    """Reads and writes accounts, and resolves access keys through a bounded identity cache."""

    def __init__(
        self,
        metastore: Metastore,
        transactions: Transactions,
        *,
        clock: Clock,
        randomness: Randomness,
        credentials: CredentialFactory,
    ) -> None:
        self._metastore = metastore
        self._transactions = transactions
        self._clock = clock
        self._randomness = randomness
        self._credentials = credentials
        self.sessions = SessionTokens(credentials)
        self._cached: dict[str, _CachedIdentity] = {}
        self._generation = 0

    def clear(self) -> None:
        """Empty the identity cache after identities changed or changes may have been missed."""
        self._generation += 1
        self._cached.clear()

    def cached_identity(self, access_key: str) -> Identity | None:
        """Return the cached identity of an access key. On None, call `identity` to look it up."""
        cached = self._cached.get(access_key)
        if cached is None:
            return None
        if self._clock.monotonic() - cached.read_at > IDENTITY_AGE_SECONDS_MAX:
            del self._cached[access_key]
            return None
        if cached.expires_ms and self._is_expired(cached.expires_ms):
            return None
        return cached.identity

    def cached_session_identity(self, access_key: str, token: str) -> Identity | None:
        """Return the cached identity of a valid session. On None, call `session_identity`."""
        identity = self.cached_identity(_SESSION_CACHE_PREFIX + token)
        return identity if identity and identity.principal.access_key == access_key else None

    def _is_expired(self, expires_ms: int) -> bool:
        return 0 < expires_ms <= self._credentials.now_ms()

    async def identity(self, access_key: str) -> Identity | None:
        """Return the identity of an access key, or None if it is unknown, inactive or expired.

        Raises SecretDecryptionFailed.
        """
        identity = self.cached_identity(access_key)
        if identity is not None or not ACCESS_KEY_PATTERN.fullmatch(access_key):
            return identity
        generation = self._generation
        read_at = self._clock.monotonic()
        found, revocations = await self._metastore.get_many(
            [keys.access_key(access_key), keys.key_revocations(access_key)]
        )
        if found is None:
            return None
        record = decode(AccessKeyRecord, found.value)
        account = await self.account(record.account_id)
        if account is None or not record.is_active:  # deleted between the two reads
            return None
        if self._is_expired(record.expires_ms):
            return None
        principal: Principal | None = root_principal(account, access_key)
        if record.service_account is not None:
            principal = await load_service_account_principal(self._metastore, account, record)
        elif record.user_id:
            principal = await load_entity_principal(
                self._metastore, account, access_key, record.user_id
            )
        if principal is None:
            return None
        secret = self._credentials.decrypt_secret(record)
        digest = digest_key_secret(record, secret)
        provenance = Provenance(count_revocations(revocations), record.grant_ids)
        principal = msgspec.structs.replace(principal, secret_digest=digest, provenance=provenance)
        identity = Identity(principal, secret)
        self._cache_identity(
            access_key, generation, _CachedIdentity(identity, read_at, record.expires_ms)
        )
        return identity

    async def key_expiry_ms(self, access_key: str) -> int:
        """Return when an access key expires, in Unix milliseconds, or 0 if it never does."""
        (found,) = await self._metastore.get_many([keys.access_key(access_key)])
        return 0 if found is None else decode(AccessKeyRecord, found.value).expires_ms

    async def session_identity(self, access_key: str, token: str) -> Identity | None:
        """Return the identity for temporary credentials. Raises SessionExpired.

        Return None if the token is invalid, its account, user or role has been deleted, or the
        access key that it is tied to has been disabled, deleted or replaced.
        """
        name = _SESSION_CACHE_PREFIX + token
        identity = self.cached_identity(name)
        if identity is None:
            generation, read_at = self._generation, self._clock.monotonic()
            session = self.sessions.read(access_key, token)
            if session is None:
                return None
            account = await self._account_of_session(session)
            if account is None:
                return None
            principal = await load_session_principal(self._metastore, account, access_key, session)
            if principal is None:
                return None
            provenance = await load_session_provenance(self._metastore, session)
            principal = msgspec.structs.replace(principal, provenance=provenance)
            identity = Identity(principal, session.secret)
            self._cache_identity(
                name, generation, _CachedIdentity(identity, read_at, session.expires_ms)
            )
        principal = identity.principal
        assert principal.session is not None
        if principal.session.expires_ms <= self._credentials.now_ms():
            raise SessionExpired(access_key)
        return identity if principal.access_key == access_key else None

    async def _account_of_session(self, session: SessionRecord) -> AccountRecord | None:
        """Return a session's account, or None if it is gone or the session has been ended."""
        wanted = [keys.account(session.account_id), keys.key_revocations(session.requester)]
        if session.source_key:
            wanted.append(keys.access_key(session.source_key))
        account, revocations, *source = await self._metastore.get_many(wanted)
        if account is None or count_revocations(revocations) > session.revocations:
            return None
        if not source:
            return decode(AccountRecord, account.value)
        if (found := source[0]) is None:
            return None
        key = decode(AccessKeyRecord, found.value)
        digest = digest_key_secret(key, self._credentials.decrypt_secret(key))
        is_valid = key.is_active and digest == session.source_digest
        return decode(AccountRecord, account.value) if is_valid else None

    def _cache_identity(self, name: str, generation: int, found: _CachedIdentity) -> None:
        """Cache an identity under `name`, which is an access key or a prefixed session token."""
        if generation != self._generation:  # the cache was cleared during the read
            return
        if len(self._cached) >= IDENTITIES_CACHED_MAX:
            del self._cached[next(iter(self._cached))]
        self._cached[name] = found

    async def account(self, account_id: str) -> AccountRecord | None:
        (found,) = await self._metastore.get_many([keys.account(account_id)])
        return None if found is None else decode(AccountRecord, found.value)

    async def get_by_name_or_id(self, name_or_id: str) -> AccountRecord:
        """Return the account with this name or id. Raises NoSuchAccount."""
        record = await self.account(await self._resolve_id(name_or_id))
        if record is None:
            raise NoSuchAccount(f"no account {name_or_id}")
        return record

    async def get_many(self, account_ids: Sequence[str]) -> Sequence[AccountRecord | None]:
        """Return the accounts with these ids, with None for each id that does not exist."""
        if not account_ids:
            return ()
        found = await self._metastore.get_many([keys.account(each) for each in account_ids])
        return [None if kv is None else decode(AccountRecord, kv.value) for kv in found]

    async def find_id_by_canonical_id(self, canonical_id: str) -> str | None:
        """Return the id of the account with this canonical id, or None."""
        (found,) = await self._metastore.get_many([keys.account_canonical_id_key(canonical_id)])
        return None if found is None else found.value.decode()

    async def find_id_by_email(self, email: str) -> str | None:
        """Return the id of the only account with this email address, otherwise None."""
        wanted = email.lower()
        found = [
            record.account_id for record in await self.list() if record.email.lower() == wanted
        ]
        return found[0] if wanted and len(found) == 1 else None

    async def list(self) -> tuple[AccountRecord, ...]:
        """Return all accounts in id order, which puts the root account first."""
        found = iter_keys_with_prefix(self._metastore, keys.ACCOUNTS, page_keys=_PAGE_SIZE)
        return tuple([decode(AccountRecord, kv.value) async for kv in found])

    async def create(
        self,
        name: str,
        *,
        email: str = "",
        access_key: str | None = None,
        secret_key: str | None = None,
        by: Principal | None = None,
    ) -> CreatedAccount:
        """Create an account with one access key, which is random unless given.

        Raises AccountInvalid, or AccountExists if the name or access key is taken.
        """
        if (access_key is None) != (secret_key is None):
            raise AccountInvalid("give both an access key and a secret key, or neither")
        access_key = access_key or self._credentials.new_access_key()
        secret_key = secret_key or self._credentials.new_secret()
        _validate_account(name, email, access_key, secret_key)
        attempts = self._transactions.attempts(
            TooMuchContention("accounts are being changed by other requests; try again")
        )
        while await attempts.next():
            digits = self._credentials.random_text(b"0123456789", 12)
            if digits == keys.ROOT_ACCOUNT_ID:
                continue
            record = self._new_record(digits, name, email, access_key)
            once = await blob_groups.build_replay_guard_compares(
                self._metastore, keys.tombstone_key(digits.encode())
            )
            key = self._credentials.new_key_record(access_key, digits, secret_key, "", 0)
            write = await build_key_write(self._metastore, self._credentials, by, key)
            creation = self._create_txn(record, write.success)
            applied = await self._transactions.run(
                Txn((*creation.compares, *once, *write.compares), creation.success)
            )
            if applied.succeeded:
                return CreatedAccount(record, access_key, secret_key)
            mine, by_name, by_key = await self._metastore.get_many(
                [keys.account(digits), keys.account_name_key(name), keys.access_key(access_key)]
            )
            if mine is not None and decode(AccountRecord, mine.value) == record:
                return CreatedAccount(record, access_key, secret_key)
            if not applied.certain:
                raise OutcomeUnknown(f"it is unknown whether account {name} was or will be created")
            if by_name is not None:
                raise AccountExists(f"an account named {name} already exists")
            if by_key is not None:
                raise AccountExists(f"the access key {access_key} already exists")

    async def delete(self, name_or_id: str) -> AccountRecord:
        """Delete an account and its access keys. Raises NoSuchAccount or AccountInUse."""
        attempts = self._transactions.attempts(
            TooMuchContention(f"account {name_or_id} is being changed by other requests; try again")
        )
        while await attempts.next():
            account_id = await self._resolve_id(name_or_id)
            key = keys.account(account_id)
            owned = keys.owned_buckets_prefix(account_id)
            within = keys.account_iam_prefix(account_id)
            hidden = keys.deleted_buckets_prefix(account_id)
            account, buckets, deleted, identities = await self._metastore.read(
                [
                    Range(key),
                    Range(owned, prefix_end(owned), limit=1, keys_only=True),
                    Range(hidden, prefix_end(hidden), limit=1, keys_only=True),
                    Range(within, prefix_end(within), limit=1, keys_only=True),
                ]
            )
            if not account.kvs:
                raise NoSuchAccount(f"no account {name_or_id}")
            record = decode(AccountRecord, account.kvs[0].value)
            if record.is_root:
                raise AccountInUse("the root account cannot be deleted")
            if buckets.kvs:
                raise AccountInUse(f"account {record.name} owns buckets; delete them first")
            if deleted.kvs:
                raise AccountInUse(
                    f"account {record.name} has deleted buckets that are still kept; erase them"
                    " with `ostraka admin bucket discard`, and wait until the keeper has freed them"
                )
            if identities.kvs:
                raise AccountInUse(
                    f"account {record.name} has users, groups, roles or policies; delete them first"
                )
            compares = (
                key_unchanged_condition(key, account.kvs[0].mod_revision),
                prefix_empty_condition(owned),
                prefix_empty_condition(hidden),
                prefix_empty_condition(within),
            )
            writes: tuple[Operation, ...] = (
                DeleteRange(key),
                DeleteRange(keys.account_name_key(record.name)),
                DeleteRange(keys.account_quota_key(record.account_id)),
                DeleteRange(keys.account_canonical_id_key(record.canonical_id)),
                DeleteRange(keys.rate_limit_key("account", record.account_id)),
                *(DeleteRange(keys.access_key(each)) for each in record.access_keys),
                *(DeleteRange(keys.rate_limit_key("key", each)) for each in record.access_keys),
                blob_groups.tombstone_write(account_id.encode(), self._clock.now_ms()),
            )
            applied = await self._transactions.run(Txn(compares, writes))
            self.clear()
            if applied.succeeded:
                return record
            if not applied.certain and await self.account(account_id) is None:
                return record

    async def build_revival_txn(self, account_id: str) -> Txn:
        """Return what creates an account without keys under this id, unless it exists.

        A standby site keeps the deleted buckets of an account that the primary has deleted.
        """
        if await self.account(account_id) is not None:
            return Txn()
        record = self._new_record(account_id, f"restored-{account_id}", "", "")
        return self._create_txn(msgspec.structs.replace(record, access_keys=()), ())

    async def ensure_root(self, access_key: str, secret_key: str) -> AccountRecord:
        """Create or update the root account so that this is its only access key.

        A rotation is not undone: nothing changes if root has the key already, or has retired it.
        Raises AccountInvalid, or AccountExists if somebody else has the access key.
        """
        _validate_account("root", "", access_key, secret_key)
        attempts = self._transactions.attempts(
            TooMuchContention("the root account is being changed by other requests; try again")
        )
        while await attempts.next():
            account, held = await self._metastore.get_many(
                [keys.account(keys.ROOT_ACCOUNT_ID), keys.access_key(access_key)]
            )
            root = None if account is None else decode(AccountRecord, account.value)
            if root is not None and digest_root_key(access_key, secret_key) in root.retired_keys:
                return root
            if held is not None:
                holder = decode(AccessKeyRecord, held.value)
                if holder.account_id != keys.ROOT_ACCOUNT_ID:
                    raise AccountExists(f"the access key {access_key} belongs to another account")
                if holder.user_id or holder.service_account is not None:
                    raise AccountExists(
                        f"the access key {access_key} belongs to a user or service account: choose another one for root"
                    )
            if account is None:
                record = self._new_record(keys.ROOT_ACCOUNT_ID, "root", "", access_key)
                key = self._credentials.put_access_key(access_key, record.account_id, secret_key)
                txn = self._create_txn(record, [key])
            else:
                record = decode(AccountRecord, account.value)
                identity = await self.identity(access_key)
                is_current = identity is not None and identity.secret == secret_key
                if is_current and access_key in record.access_keys:
                    return record
                txn, record = self._replace_root_key_txn(
                    record, account.mod_revision, access_key, secret_key
                )
            applied = await self._transactions.run(txn)
            self.clear()
            if applied.succeeded:
                return record

    def _replace_root_key_txn(
        self, record: AccountRecord, mod_revision: int, access_key: str, secret_key: str
    ) -> tuple[Txn, AccountRecord]:
        old_keys = [each for each in record.access_keys if each != access_key]
        updated = msgspec.structs.replace(record, access_keys=(access_key,), is_root=True)
        account_key = keys.account(record.account_id)
        return Txn(
            (key_unchanged_condition(account_key, mod_revision),),
            (
                Put(account_key, encode(updated)),
                self._credentials.put_access_key(access_key, record.account_id, secret_key),
                *(DeleteRange(keys.access_key(each)) for each in old_keys),
                *(DeleteRange(keys.rate_limit_key("key", each)) for each in old_keys),
            ),
        ), updated

    async def _resolve_id(self, name_or_id: str) -> str:
        if re.fullmatch(r"[0-9]{12}", name_or_id):
            return name_or_id
        if not _NAME_PATTERN.fullmatch(name_or_id):
            raise NoSuchAccount(f"no account {name_or_id}")
        (found,) = await self._metastore.get_many([keys.account_name_key(name_or_id)])
        if found is None:
            raise NoSuchAccount(f"no account {name_or_id}")
        return found.value.decode()

    def _create_txn(self, record: AccountRecord, key_writes: Sequence[Operation]) -> Txn:
        taken = (
            keys.account(record.account_id),
            keys.account_name_key(record.name),
            keys.account_canonical_id_key(record.canonical_id),
            *map(keys.access_key, record.access_keys),
        )
        return Txn(
            tuple(key_absent_condition(key) for key in taken),
            (
                Put(keys.account(record.account_id), encode(record)),
                Put(keys.account_name_key(record.name), record.account_id.encode()),
                Put(keys.account_canonical_id_key(record.canonical_id), record.account_id.encode()),
                *key_writes,
            ),
        )

    def _new_record(self, account_id: str, name: str, email: str, access_key: str) -> AccountRecord:
        return AccountRecord(
            account_id=account_id,
            canonical_id=self._randomness.token(32).hex(),
            name=name,
            email=email,
            created_ms=self._clock.now_ms(),
            access_keys=(access_key,),
            is_root=account_id == keys.ROOT_ACCOUNT_ID,
        )


def _validate_account(name: str, email: str, access_key: str, secret_key: str) -> None:
    if not _NAME_PATTERN.fullmatch(name) or re.fullmatch(r"[0-9]{12}", name):
        raise AccountInvalid(
            "an account name must have 1 to 64 characters from A-Z a-z 0-9 + = , . @ _ - and must "
            "not be a 12-digit number"
        )
    if email and not _EMAIL_PATTERN.fullmatch(email):
        raise AccountInvalid("the e-mail address is not valid")
    if not ACCESS_KEY_PATTERN.fullmatch(access_key):
        raise AccountInvalid(f"an access key must have {ACCESS_KEY_RULE}")
    if not SECRET_PATTERN.fullmatch(secret_key):
        raise AccountInvalid(
            "a secret key must have 8 to 128 printable ASCII characters and no spaces"
        )
