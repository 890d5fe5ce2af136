"""Decides from a directory entry who a user is and whether the account may be used."""

import re
from base64 import b32encode
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from enum import StrEnum
from hashlib import sha256
from typing import Final, NamedTuple

from gateway.domain.ldap.names import comparable_dn

USER_ID_PREFIX: Final = "LDAP"
_ID_ATTRIBUTES: Final = ("objectguid", "entryuuid", "nsuniqueid")
ACCOUNT_ATTRIBUTES: Final = (
    *_ID_ATTRIBUTES,
    *("useraccountcontrol", "accountexpires", "nsaccountlock"),
    *("pwdaccountlockedtime", "pwdfailuretime", "pwdstarttime", "pwdendtime"),
    *("shadowexpire", "krbprincipalexpiration", "ak-active", "accountstatus"),
)
MASS_REMOVAL_USERS_MIN: Final = 5
_ACCOUNT_DISABLED_FLAG: Final = 0x2
_WINDOWS_EPOCH_MS: Final = -11_644_473_600_000
_WINDOWS_TICKS_PER_MS: Final = 10_000
_DAY_MS: Final = 86_400_000
_PERMANENT_LOCK_DATE: Final = b"00000101"
_GENERALIZED_TIME: Final = re.compile(
    rb"(\d{4})(\d\d)(\d\d)(\d\d)(\d\d)?(\d\d)?(?:[.,](\d+))?(?:Z|([+-])(\d\d)(\d\d)?)"
)

Attributes = Mapping[str, Sequence[bytes]]
"""The values of an entry's attributes, by lower-case name."""


class AccountState(StrEnum):
    """The state of a user at the last lookup. Only an active user's credentials work."""

    ACTIVE = "active"
    DISABLED = "disabled"
    REMOVED = "removed"
    INVALID = "invalid"
    """The entry exists, but its name, account status or number of groups cannot be accepted."""
    REPLACED = "replaced"
    """An entry with another ID has the user's DN."""
    UNCONFIRMED = "unconfirmed"
    """The user was last seen in a directory that may not be the current one. Never stored."""

    @property
    def has_entry(self) -> bool:
        """Whether the current directory was last known to have the user's entry."""
        return self in (AccountState.ACTIVE, AccountState.DISABLED, AccountState.INVALID)


class DirectoryUser(NamedTuple):
    """A user as the directory describes it. DNs are in normal form.

    `entry_id` is the ID that the directory never reuses, or "" if it reveals none.
    `directory_id` is that of the settings with which the entry was last found.
    `entry_ids` holds all readable IDs after a lookup, until `LdapRecords.identify` has chosen one.
    """

    name: str
    dn: str
    entry_id: str
    state: AccountState
    groups: tuple[str, ...] = ()
    directory_id: str = ""
    entry_ids: tuple[str, ...] = ()

    @property
    def user_id(self) -> str:
        """The ID that owns the user's keys and sessions. A new entry at an old DN has another."""
        digest = sha256((self.entry_id or comparable_dn(self.dn)).encode()).digest()
        return USER_ID_PREFIX + b32encode(digest[:20]).decode()

    def in_directory(self, directory_id: str | None) -> DirectoryUser:
        """Return the user, as unconfirmed if the entry was last found in another directory."""
        if self.state.has_entry and self.directory_id != directory_id:
            return self._replace(state=AccountState.UNCONFIRMED)
        return self

    def is_other_entry(self, entry_ids: Sequence[str]) -> bool:
        """Return whether these IDs prove that an entry is not this user's.

        Only a value of the same attribute proves it. Each ID attribute has a length of its own.
        """
        return self.entry_id not in entry_ids and len(self.entry_id) in map(len, entry_ids)

    def may_be(self, dn: str, entry_ids: Sequence[str]) -> bool:
        """Return whether an entry may be this user's. Without comparable IDs, the DN decides."""
        if self.entry_id in entry_ids:
            return True
        if self.is_other_entry(entry_ids):
            return False
        if not self.state.has_entry and (self.entry_id or entry_ids):
            return False
        return comparable_dn(self.dn) == comparable_dn(dn)


def is_ldap_user_id(user_id: str) -> bool:
    return user_id.startswith(USER_ID_PREFIX)


def find_entry_ids(attributes: Attributes) -> tuple[str, ...]:
    return tuple(attributes[name][0].hex() for name in _ID_ATTRIBUTES if attributes.get(name))


def is_account_disabled(attributes: Attributes, now_ms: int) -> bool:
    """Return whether an account is disabled or has expired. Raises ValueError.

    A lockout after wrong passwords does not count, or anybody could suspend another user's keys.
    """

    def first(name: str) -> bytes:
        return next(iter(attributes.get(name, ())), b"")

    def times_ms(*names: str) -> list[float]:
        values = (each for name in names for each in attributes.get(name, ()) if each)
        return [_parse_generalized_time(each) * 1000 for each in values]

    ends_ms = times_ms("pwdendtime", "krbprincipalexpiration")
    if (ticks := int(first("accountexpires") or 0)) > 0:
        ends_ms.append(_WINDOWS_EPOCH_MS + ticks // _WINDOWS_TICKS_PER_MS)
    if (days := int(first("shadowexpire") or 0)) > 0:
        ends_ms.append(days * _DAY_MS)
    return (
        bool(int(first("useraccountcontrol") or 0) & _ACCOUNT_DISABLED_FLAG)
        or first("nsaccountlock").lower() == b"true"
        or first("ak-active").lower() == b"false"
        or first("accountstatus").lower() == b"inactive"
        or any(end <= now_ms for end in ends_ms)
        or any(start > now_ms for start in times_ms("pwdstarttime"))
        or first("pwdaccountlockedtime").startswith(_PERMANENT_LOCK_DATE)
        # A lockout has the time of the failure that caused it, in whole seconds.
        or any(
            all(abs(failure - lock) >= 1000 for failure in times_ms("pwdfailuretime"))
            for lock in times_ms("pwdaccountlockedtime")
        )
    )


def may_be_lockout(attributes: Attributes, now_ms: int) -> bool:
    """Return whether a disabled account would count as locked out if it had hidden failures."""
    with_failure = {**attributes, "pwdfailuretime": attributes.get("pwdaccountlockedtime", ())}
    return not attributes.get("pwdfailuretime") and not is_account_disabled(with_failure, now_ms)


def _parse_generalized_time(value: bytes) -> float:
    """Convert a time of RFC 4517, section 3.3.13, to seconds since 1970. Raises ValueError."""
    if (found := _GENERALIZED_TIME.fullmatch(value)) is None:
        raise ValueError("the value is not a generalized time")
    year, month, day, hour, minute, second, fraction, sign, zone_hour, zone_minute = found.groups()
    start = datetime(max(int(year), 1), int(month), int(day), int(hour), tzinfo=UTC).timestamp()
    last_unit_seconds = 1 if second else 60 if minute else 3600
    seconds = int(minute or 0) * 60 + int(second or 0)
    offset = int(zone_hour or 0) * 3600 + int(zone_minute or 0) * 60
    local = start + seconds + float(b"0." + (fraction or b"0")) * last_unit_seconds
    return local + offset if sign == b"-" else local - offset


def is_mass_removal(missing_count: int, user_count: int) -> bool:
    """Return whether so many users are missing that a fault is likelier than their removal."""
    return missing_count >= MASS_REMOVAL_USERS_MIN and missing_count * 2 > user_count
