"""Compares the users who have sessions or access keys with the directory, and stores the changes.

Requests are authorized from the stored state alone, so this is what revokes a user's access.
"""

import logging
import time
from collections.abc import Sequence
from typing import Final

import msgspec

from gateway.domain.ldap.accounts import AccountState, DirectoryUser, is_mass_removal
from gateway.domain.ldap.settings import LdapSettings
from gateway.ldap.directory import Directory
from gateway.ldap.errors import DirectoryError, DirectoryUnreachable
from gateway.ldap.lookups import DirectoryLookups
from gateway.metadata.identities.ldap import LdapRecords, StoredLdapUser
from placement.runtime.progress import note_progress

BATCH_USERS_MAX: Final = 200
_BATCH_SECONDS: Final = 5.0
"""The time after which a batch takes no more users, so that it ends within a request's limit."""

log = logging.getLogger("ostraka.ldap")


class RecheckResult(msgspec.Struct):
    """The numbers of users in one recheck, by outcome.

    The state of `unverified` users is unknown, and `error` gives the first reason. `held` users are
    missing in such numbers that they keep their access until an operator confirms their removal.
    """

    checked: int = 0
    changed: int = 0
    unverified: int = 0
    held: int = 0
    error: str = ""


async def recheck_users(
    records: LdapRecords,
    directory: Directory,
    settings: LdapSettings,
    now_ms: int,
    *,
    is_forced: bool = False,
) -> RecheckResult:
    """Recheck every user who has credentials. With `is_forced`, all empty outcomes are believed."""
    key_owners = await records.list_key_owners()
    pending = [
        each
        async for each in records.iter_users()
        if each.record.sessions_end_ms > now_ms or each.record.user.user_id in key_owners
    ]

    def was_present(stored: StoredLdapUser) -> bool:
        return stored.record.user.in_directory(settings.directory_id).state.has_entry

    present_count = sum(map(was_present, pending))
    result = RecheckResult()
    missing: list[tuple[StoredLdapUser, DirectoryUser]] = []
    try:
        if not pending:  # status shows an unreachable directory even before the first sign-in
            await directory.run(settings, now_ms, DirectoryLookups.check_settings)
        while pending:
            batch = pending[:BATCH_USERS_MAX]
            outcomes = await _recheck_batch(directory, settings, now_ms, batch, is_forced)
            del pending[: len(outcomes)]
            note_progress()
            for stored, outcome in zip(batch, outcomes, strict=False):
                if isinstance(outcome, DirectoryError):
                    result.unverified += 1
                    result.error = result.error or str(outcome)
                    continue
                result.checked += 1
                if outcome == stored.record.user:
                    continue
                if outcome.state is AccountState.REMOVED and was_present(stored):
                    missing.append((stored, outcome))
                else:
                    result.changed += await _store_change(records, stored, outcome)
    except DirectoryError as error:
        result.unverified += len(pending)
        result.error = str(error)
    if is_mass_removal(len(missing), present_count) and not is_forced:
        result.held = len(missing)
    else:
        for stored, outcome in missing:
            result.changed += await _store_change(records, stored, outcome)
    return result


async def _recheck_batch(
    directory: Directory,
    settings: LdapSettings,
    now_ms: int,
    batch: Sequence[StoredLdapUser],
    is_forced: bool,
) -> list[DirectoryUser | DirectoryError]:
    """Return the outcomes for the first users of a batch, and at least for one.

    The next server is asked only about the users whom no earlier server could verify.
    """
    outcomes: dict[int, DirectoryUser | DirectoryError] = {}

    def look_up(lookups: DirectoryLookups) -> None:
        deadline = time.monotonic() + _BATCH_SECONDS
        for index, stored in enumerate(batch):
            if isinstance(outcomes.get(index), DirectoryUser):
                continue
            try:
                user = stored.record.user
                outcomes[index] = lookups.recheck(user, trusts_empty_results=is_forced)
            except DirectoryUnreachable:
                raise
            except DirectoryError as error:
                outcomes.setdefault(index, error)
            if time.monotonic() > deadline:
                break
        for outcome in outcomes.values():
            if isinstance(outcome, DirectoryError):
                raise outcome

    try:
        await directory.run(settings, now_ms, look_up)
    except DirectoryError:
        if not outcomes:
            raise
    return list(outcomes.values())


async def _store_change(records: LdapRecords, stored: StoredLdapUser, user: DirectoryUser) -> bool:
    is_stored = await records.update_user(stored, user)
    if is_stored:
        log.info("LDAP user %r is %s, and in %d groups", user.dn, user.state, len(user.groups))
    return is_stored
