"""Sets, removes and lists rate limits for the admin API."""

import logging
from collections.abc import Sequence
from enum import StrEnum
from typing import Final, NamedTuple

import msgspec

from gateway.domain.identity import iam
from gateway.domain.identity.access_keys import ACCESS_KEY_PATTERN
from gateway.domain.ldap.accounts import is_ldap_user_id
from gateway.metadata import keys
from gateway.metadata.errors import NoSuchBucket, TooMuchContention
from gateway.metadata.identities.ldap_records import LdapUserRecord
from gateway.metadata.identities.records import IamRecord
from gateway.metadata.records import (
    AccessKeyRecord,
    AccountRecord,
    BucketRecord,
    RecordError,
    decode,
    encode,
)
from gateway.metadata.settings.rate_limits import RateLimitRecord
from gateway.metadata.store import Metadata
from gateway.tenants.usage import UsageReport
from ops.admin.errors import AdminError, invalid_input
from placement.metastore.interface import (
    Compare,
    DeleteRange,
    KeyValue,
    Put,
    Range,
    Txn,
    key_exists_condition,
    key_unchanged_condition,
    prefix_end,
)
from placement.metastore.pages import get_all

REQUESTS_PER_SECOND_MAX: Final = 10**9
BYTES_PER_SECOND_MIN: Final = 1000
"""A lower limit would stall bodies for longer than clients wait."""
BYTES_PER_SECOND_MAX: Final = 10**15
LIMITS_PER_PAGE: Final = 200
_LDAP_INFIX: Final = "/ldap/"

log = logging.getLogger("ostraka.limits")


class SubjectKind(StrEnum):
    """The kind of entity that a rate limit applies to."""

    ACCOUNT = "account"
    USER = "user"
    ROLE = "role"
    KEY = "key"
    BUCKET = "bucket"


class RateLimitView(msgspec.Struct, frozen=True):
    """A rate limit, where null means unlimited. A user's or role's `name` is ACCOUNT/NAME.

    In a listing, the last two fields show how much the limit held clients back in the last minute.
    """

    kind: SubjectKind
    name: str
    requests_per_second: int | None
    bytes_per_second: int | None
    rejected_requests: int = 0
    paced_seconds: float = 0.0


class RateLimitPage(msgspec.Struct, frozen=True):
    """A page of rate limits. Pass `next` as `after` until it is null."""

    limits: list[RateLimitView]
    next: str | None


class _Subject(NamedTuple):
    """An entity that can have a rate limit. `exists` holds while it is the same entity."""

    name: str
    limit_key: bytes
    account_id: str
    exists: Compare


class RateLimitService:
    """Manages rate limits. Methods raise AdminError, NoSuchAccount or NoSuchBucket for bad names."""

    def __init__(self, metadata: Metadata) -> None:
        self._metadata = metadata

    async def get(self, kind: SubjectKind, name: str) -> RateLimitView:
        subject = await self._find_subject(kind, name)
        (found,) = await self._metadata.metastore.get_many([subject.limit_key])
        record = None if found is None else decode(RateLimitRecord, found.value)
        return _to_view(kind, subject.name, record)

    async def set(
        self, kind: SubjectKind, name: str, requests_per_second: int, bytes_per_second: int
    ) -> RateLimitView:
        """Replace a limit. 0 means unlimited, and a limit that limits nothing is removed."""
        transactions = self._metadata.transactions
        attempts = transactions.attempts(
            TooMuchContention(f"{kind} {name} is being changed by other requests; try again")
        )
        while await attempts.next():
            subject = await self._find_subject(kind, name)
            record = RateLimitRecord(
                account_id=subject.account_id,
                requests_per_second=requests_per_second,
                bytes_per_second=bytes_per_second,
                bucket=name if kind is SubjectKind.BUCKET else "",
            )
            write = (
                Put(subject.limit_key, encode(record))
                if requests_per_second or bytes_per_second
                else DeleteRange(subject.limit_key)
            )
            if (await transactions.run(Txn((subject.exists,), (write,)))).succeeded:
                return _to_view(kind, subject.name, record)

    async def page(self, after: str, usage: UsageReport) -> RateLimitPage:
        """Return the limits after the cursor `after`, leaving out those of deleted buckets."""
        start = keys.RATE_LIMITS + after.encode(errors="replace") + b"\x00"
        found = await self._metadata.metastore.range(
            Range(start, prefix_end(keys.RATE_LIMITS), LIMITS_PER_PAGE)
        )
        views = await self._describe(found.kvs, usage)
        return RateLimitPage(views, _subject_of(found.kvs[-1]) if found.more else None)

    async def list_enforcing(self, usage: UsageReport) -> RateLimitPage:
        """Return the limits that have recently rejected requests or paced bodies."""
        wanted = [
            keys.RATE_LIMITS + subject.encode()
            for subject, used in sorted(usage.limits.items())
            if used.rejected_requests or used.paced_seconds
        ]
        found = await get_all(self._metadata.metastore, wanted)
        return RateLimitPage(await self._describe([kv for kv in found if kv], usage), None)

    async def _describe(self, found: Sequence[KeyValue], usage: UsageReport) -> list[RateLimitView]:
        limits = []
        for kv in found:
            try:
                limits.append((_subject_of(kv), decode(RateLimitRecord, kv.value)))
            except RecordError as error:
                log.warning("the metadata record %r is damaged: %s", kv.key, error)
        metastore = self._metadata.metastore
        accounts = await get_all(metastore, [keys.account(each.account_id) for _, each in limits])
        entities = await get_all(metastore, [_entity_key(*each) for each in limits])
        views = []
        for (subject, record), account, entity in zip(limits, accounts, entities, strict=True):
            named = account and await self._name_subject(
                subject, record, decode(AccountRecord, account.value).name, entity
            )
            if not named:
                continue
            view = _to_view(*named, record)
            if (used := usage.limits.get(subject)) is not None:
                view = msgspec.structs.replace(
                    view, rejected_requests=used.rejected_requests, paced_seconds=used.paced_seconds
                )
            views.append(view)
        return views

    async def _name_subject(
        self, subject: str, record: RateLimitRecord, account_name: str, entity: KeyValue | None
    ) -> tuple[SubjectKind, str] | None:
        """Return the kind and the current name of a limit's subject, or None if it is gone."""
        kind, _, identifier = subject.partition("/")
        if kind == SubjectKind.BUCKET:
            bucket_id = bytes.fromhex(identifier)
            if entity is not None and decode(BucketRecord, entity.value).bucket_id == bucket_id:
                return SubjectKind.BUCKET, record.bucket
            try:  # it may have been undeleted under another name
                name = (await self._metadata.bucket_history.find_bucket(bucket_id)).name
            except NoSuchBucket:
                return None
            return None if keys.is_deleted_bucket(name) else (SubjectKind.BUCKET, name)
        if entity is None:
            return None
        if kind == SubjectKind.USER and is_ldap_user_id(identifier):
            name = decode(LdapUserRecord, entity.value).name
            return SubjectKind.USER, f"{account_name}{_LDAP_INFIX}{name}"
        if kind == SubjectKind.USER:
            found = decode(IamRecord, entity.value)
            is_role = found.kind == iam.ROLE.letter
            return SubjectKind.ROLE if is_role else SubjectKind.USER, f"{account_name}/{found.name}"
        if kind == SubjectKind.KEY:
            return SubjectKind.KEY, identifier
        return (SubjectKind.ACCOUNT, account_name) if kind == SubjectKind.ACCOUNT else None

    async def _find_subject(self, kind: SubjectKind, name: str) -> _Subject:
        if kind is SubjectKind.USER and _LDAP_INFIX in name and name.isprintable():
            return await self._find_ldap_user(name)
        if not name or not name.isascii() or not name.isprintable():
            raise invalid_input(f"The name of the {kind} is not valid.", "invalid_limit_subject")
        if kind is SubjectKind.BUCKET:
            try:
                entry = await self._metadata.buckets.read_unchecked(name)
            except NoSuchBucket:
                raise _no_such_subject(kind, name) from None
            key = keys.rate_limit_key(kind, entry.bucket_id.hex())
            unchanged = key_unchanged_condition(entry.key, entry.mod_revision)
            return _Subject(name, key, entry.record.owner, unchanged)
        if kind is SubjectKind.KEY:
            return await self._find_access_key(name)
        if kind is SubjectKind.ACCOUNT:
            account = await self._metadata.accounts.get_by_name_or_id(name)
            exists = key_exists_condition(keys.account(account.account_id))
            key = keys.rate_limit_key(kind, account.account_id)
            return _Subject(account.name, key, account.account_id, exists)
        return await self._find_user_or_role(kind, name)

    async def _find_access_key(self, access_key: str) -> _Subject:
        found = None
        if ACCESS_KEY_PATTERN.fullmatch(access_key):
            (found,) = await self._metadata.metastore.get_many([keys.access_key(access_key)])
        if found is None:
            raise _no_such_subject(SubjectKind.KEY, access_key)
        return _Subject(
            access_key,
            keys.rate_limit_key(SubjectKind.KEY, access_key),
            decode(AccessKeyRecord, found.value).account_id,
            key_unchanged_condition(found.key, found.mod_revision),
        )

    async def _find_ldap_user(self, name: str) -> _Subject:
        """Find a directory user who has signed in or has a key, by root/ldap/NAME."""
        account_name, _, own_name = name.partition(_LDAP_INFIX)
        root = await self._metadata.accounts.get_by_name_or_id(keys.ROOT_ACCOUNT_ID)
        users = [
            each.record.user
            async for each in self._metadata.ldap.iter_users()
            if each.record.name.lower() == own_name.lower()
        ]
        if not users or account_name not in (root.name, root.account_id):
            raise _no_such_subject(SubjectKind.USER, name)
        user = min(users, key=lambda each: not each.state.has_entry)
        return _Subject(
            f"{root.name}{_LDAP_INFIX}{user.name}",
            keys.rate_limit_key(SubjectKind.USER, user.user_id),
            root.account_id,
            key_exists_condition(keys.ldap_user(user.user_id)),
        )

    async def _find_user_or_role(self, kind: SubjectKind, name: str) -> _Subject:
        """Find a user or role by ACCOUNT/NAME, or by NAME in the root account."""
        account_name, _, own_name = name.rpartition("/")
        account = await self._metadata.accounts.get_by_name_or_id(
            account_name or keys.ROOT_ACCOUNT_ID
        )
        try:
            entity = await self._metadata.identities.find(
                account.account_id, iam.USER if kind is SubjectKind.USER else iam.ROLE, own_name
            )
        except iam.IamError:
            raise _no_such_subject(kind, f"{account.name}/{own_name}") from None
        return _Subject(
            f"{account.name}/{entity.record.name}",
            keys.rate_limit_key(SubjectKind.USER, entity.record.unique_id),
            account.account_id,
            key_exists_condition(entity.key),
        )


def _subject_of(found: KeyValue) -> str:
    return found.key[len(keys.RATE_LIMITS) :].decode()


def _entity_key(subject: str, record: RateLimitRecord) -> bytes:
    """Return the metadata key of the entity that a limit belongs to."""
    kind, _, identifier = subject.partition("/")
    if kind == SubjectKind.BUCKET:
        return keys.bucket(record.bucket)
    if kind == SubjectKind.USER and is_ldap_user_id(identifier):
        return keys.ldap_user(identifier)
    if kind == SubjectKind.USER:
        return keys.identity(record.account_id, identifier)
    return keys.access_key(identifier) if kind == SubjectKind.KEY else keys.account(identifier)


def _to_view(kind: SubjectKind, name: str, record: RateLimitRecord | None) -> RateLimitView:
    if record is None:
        return RateLimitView(kind, name, None, None)
    return RateLimitView(
        kind, name, record.requests_per_second or None, record.bytes_per_second or None
    )


def _no_such_subject(kind: SubjectKind, name: str) -> AdminError:
    noun = "access key" if kind is SubjectKind.KEY else kind.value
    message = f"There is no {noun} {name}."
    return AdminError(
        404, "NoSuchEntity", message, "no_such_limit_subject", kind=kind.value, name=name
    )
