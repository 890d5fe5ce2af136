"""Looks up users and groups through one connection. All methods block and raise DirectoryError.

A server hides entries that the lookup account may not see, as if they did not exist. So an empty
result counts as a removal only after further requests have shown that the search still works.
"""

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Final

from gateway.domain.ldap import names
from gateway.domain.ldap.accounts import (
    ACCOUNT_ATTRIBUTES,
    AccountState,
    DirectoryUser,
    find_entry_ids,
    is_account_disabled,
    may_be_lockout,
)
from gateway.domain.ldap.settings import LdapSettings
from gateway.ldap.errors import DirectoryError, InvalidUserEntry

if TYPE_CHECKING:
    from gateway.ldap.connection import Entry, LdapConnection

GROUPS_MAX: Final = 2000
_TRANSITIVE_MATCH: Final = ":1.2.840.113556.1.4.1941:"
"""The matching rule with which Active Directory resolves nested groups itself."""


class DirectoryLookups:
    """The lookups of one request, or of one batch of a recheck."""

    def __init__(self, connection: LdapConnection, settings: LdapSettings, now_ms: int) -> None:
        self._connection = connection
        self._settings = settings
        self._now_ms = now_ms
        self._name_attribute = names.find_name_attribute(settings.user_filter)
        self._attributes = sorted({*ACCOUNT_ATTRIBUTES, "uid", self._name_attribute} - {""})
        self._parents_by_group: dict[str, list[Entry]] = {}
        self._working_searches: set[tuple[str, str]] = set()
        self._are_groups_visible = False

    def check_settings(self) -> list[str]:
        """Search every base, and return a warning for each that looks empty or incomplete."""
        settings = self._settings
        searches = [(base, settings.user_filter) for base in settings.user_bases]
        searches += [(base, settings.group_filter) for base in settings.group_bases]
        return [
            _empty_search_message(base, template)
            for base, template in searches
            if not self._finds_anything(base, template)
        ] + [_referral_message(base) for base in settings.group_bases if self._has_referral(base)]

    def require_working_searches(self) -> None:
        """Raise DirectoryError if the settings can find no user at all, or may miss groups."""
        self.check_settings()
        self._require_any_match(self._settings.user_bases, self._settings.user_filter)
        self._require_visible_groups()

    def authenticate(self, name: str, password: str) -> DirectoryUser | None:
        """Return the user, or None if the name or password is wrong or the account is disabled."""
        entry = self._search_user(name)
        if entry is None or not self._connection.bind(entry.raw_dn, password):
            return None
        if not self._connection.bind(self._settings.bind_dn, self._settings.bind_password):
            raise DirectoryError("the server rejected lookup_bind_dn or lookup_bind_password")
        user = self._describe_user(entry, name)
        if user.state is not AccountState.ACTIVE:
            return None
        self.verify_groups(user)
        return user

    def find_user(self, name_or_dn: str) -> DirectoryUser | None:
        """Return the user with this name or DN, if the user filter matches it."""
        if (entry := self._search_user(name_or_dn)) is not None:
            return self._describe_user(entry, name_or_dn)
        at_dn = self.find_entry(name_or_dn, self._settings.user_bases)
        if at_dn is None or not (name := self._name_of(at_dn)):
            return None
        entry = self._search_user(name)
        return self._describe_user(entry, name) if entry and entry.dn == at_dn.dn else None

    def find_entry(self, dn: str, bases: Iterable[str]) -> Entry | None:
        """Return the entry with this DN, if it exists below one of the bases."""
        if not names.is_dn(dn) or not any(names.is_within(dn, base) for base in bases):
            return None
        return self._connection.read(names.normalize_dn(dn), self._attributes)

    def explain_unmatched(self, dn: str, *, is_group: bool) -> str:
        """Return why no search for a user, or for a user's groups, can find a DN, or else ""."""
        settings, kind = self._settings, "group" if is_group else "user"
        if self.find_entry(dn, settings.group_bases if is_group else settings.user_bases) is None:
            return f"it is not below the {kind} search base, or the lookup account may not see it"
        query = names.match_any_filter(settings.group_filter if is_group else settings.user_filter)
        if self._connection.read(names.normalize_dn(dn), (), query) is None:
            return f"it does not match the {kind} filter {query}"
        return ""

    def recheck(self, known: DirectoryUser, *, trusts_empty_results: bool = False) -> DirectoryUser:
        """Return the current state of a known user, who may have been moved or renamed."""
        try:
            return self._recheck(
                known.in_directory(self._settings.directory_id), trusts_empty_results
            )
        except InvalidUserEntry:
            return known._replace(
                state=AccountState.INVALID, directory_id=self._settings.directory_id
            )

    def _recheck(self, known: DirectoryUser, trusts_empty_results: bool) -> DirectoryUser:
        entry = self._find_known_entry(known)
        if entry is None:
            if self._is_replaced(known):
                return known._replace(state=AccountState.REPLACED)
            if known.state.has_entry and not trusts_empty_results:
                settings = self._settings
                self._verify_absence(known.dn, settings.user_bases, settings.user_filter)
            return known._replace(state=AccountState.REMOVED)
        user = self._describe_user(entry, known.name)._replace(entry_ids=())
        if user.state is not AccountState.ACTIVE:
            if known.state is AccountState.ACTIVE and not trusts_empty_results:
                self._verify_lock(known, entry)
            # A new name is validated, and therefore stored, only when the account is active.
            return user._replace(name=known.name, entry_id=known.entry_id, groups=known.groups)
        if known.entry_id and known.entry_id not in find_entry_ids(entry.attributes):
            if not trusts_empty_results:
                raise DirectoryError(f"the lookup account may no longer read the ID of {user.dn}")
            return known._replace(state=AccountState.REMOVED)
        if not trusts_empty_results:
            # A fault in one base must not delay the loss of a group in another.
            if known.state is AccountState.ACTIVE and set(user.groups) < set(known.groups):
                self._verify_lost_groups(user, known.groups)
            else:
                self.verify_groups(user, known.groups)
        return user._replace(entry_id=known.entry_id)  # which the user's keys depend on

    def _is_replaced(self, known: DirectoryUser) -> bool:
        entry = self.find_entry(known.dn, self._settings.user_bases)
        return entry is not None and known.is_other_entry(find_entry_ids(entry.attributes))

    def _verify_lock(self, known: DirectoryUser, entry: Entry) -> None:
        """Raise DirectoryError if the only change of a user may be a lockout after wrong passwords.

        A negated filter matches only if the lookup account has the right to search the attribute.
        """
        if (
            may_be_lockout(entry.attributes, self._now_ms)
            and self._connection.read(entry.raw_dn, (), "(!(pwdFailureTime=*))") is None
            # Users must not be able to keep their permissions by locking themselves out.
            and any(each.dn == known.dn for each in self._search_users(known.name))
            and self._find_groups(known.name, entry) == known.groups
        ):
            raise DirectoryError(
                f"{entry.dn} is locked, and the lookup account may not read pwdFailureTime,"
                " which shows whether wrong passwords caused that"
            )

    def _find_known_entry(self, known: DirectoryUser) -> Entry | None:
        """Return a user's entry if the user filter matches it, or may exclude it as disabled."""

        def among(entries: Iterable[Entry | None]) -> Entry | None:
            return next(
                (
                    each
                    for each in entries
                    if each and known.may_be(each.dn, find_entry_ids(each.attributes))
                ),
                None,
            )

        if entry := among(self._search_users(known.name)):
            return entry
        at_dn = among([self.find_entry(known.dn, self._settings.user_bases)])
        if at_dn is None or self._is_disabled(at_dn):
            return at_dn
        return among(self._search_users(name)) if (name := self._name_of(at_dn)) else None

    def verify_groups(self, user: DirectoryUser, earlier_groups: Iterable[str] = ()) -> None:
        """Raise DirectoryError if a user may be in groups that the search did not find.

        A missing group matters even without its grants, because its policies may deny something.
        """
        self._require_visible_groups()
        self._verify_lost_groups(user, earlier_groups)

    def _verify_lost_groups(self, user: DirectoryUser, earlier_groups: Iterable[str]) -> None:
        for group in set(earlier_groups) - set(user.groups):
            self._verify_absence(group, self._settings.group_bases, self._settings.group_filter)

    def _require_visible_groups(self) -> None:
        """Raise DirectoryError if any group base may be unreadable, or contains a referral."""
        if self._are_groups_visible:
            return
        for base in self._settings.group_bases:
            if self._has_referral(base):
                raise DirectoryError(_referral_message(base))
            self._require_any_match([base], self._settings.group_filter)
        self._are_groups_visible = True

    def _has_referral(self, group_base: str) -> bool:
        """Servers return their referrals whatever the filter is, so search for no real member."""
        query = names.fill_filter(self._settings.group_filter, name=group_base, dn=group_base)
        return self._connection.has_referral(group_base, query)

    def _require_any_match(self, bases: Sequence[str], template: str) -> None:
        """Raise DirectoryError if the bases have entries, but the filter can find none of them."""
        if not any(self._finds_anything(base, template) for base in bases):
            for base in bases:
                if not self._is_leaf(base):
                    raise DirectoryError(_empty_search_message(base, template))

    def _verify_absence(self, dn: str, bases: Iterable[str], template: str) -> None:
        """Raise DirectoryError if a search may have missed an entry for a reason other than a change.

        Active Directory adds referrals to every search of a whole domain. They matter only if the
        entry lies behind one, and then reading it fails.
        """
        for base in bases:
            if names.is_within(dn, base):
                self._connection.read(dn)  # fails at a referral
                if not self._finds_anything(base, template) and not self._is_leaf(base):
                    raise DirectoryError(_empty_search_message(base, template))

    def _is_leaf(self, dn: str) -> bool:
        """Return whether the server states that an entry has no children, hidden or visible."""
        entry = self._connection.read(dn, ("hassubordinates",))
        return entry is not None and b"FALSE" in entry.attributes.get("hassubordinates", ())

    def _finds_anything(self, base: str, template: str) -> bool:
        """Return whether a filter can match an entry other than the lookup account's own."""
        if (base, template) not in self._working_searches:
            found = self._connection.sample(base, names.match_any_filter(template), 2)
            bind_dn = self._settings.bind_dn
            own = names.comparable_dn(bind_dn) if names.is_dn(bind_dn) else ""
            if all(names.comparable_dn(each.dn) == own for each in found):
                return False
            self._working_searches.add((base, template))
        return True

    def _search_users(self, name: str) -> list[Entry]:
        query = names.fill_filter(self._settings.user_filter, name=name)
        found = {
            entry.dn: entry
            for base in self._settings.user_bases
            for entry in self._connection.search(base, query, self._attributes)
        }
        return list(found.values())

    def _search_user(self, name: str) -> Entry | None:
        found = self._search_users(name)
        if len(found) > 1:
            raise InvalidUserEntry(
                f"user_dn_search_filter matches {len(found)} entries for {name!r}"
            )
        return next(iter(found), None)

    def _name_of(self, entry: Entry) -> str:
        values = entry.attributes.get(self._name_attribute, ())
        return values[0].decode(errors="replace") if values else ""

    def _is_disabled(self, entry: Entry) -> bool:
        try:
            return is_account_disabled(entry.attributes, self._now_ms)
        except ValueError:
            raise InvalidUserEntry(f"the account status of {entry.dn} is malformed") from None

    def _describe_user(self, entry: Entry, given_name: str) -> DirectoryUser:
        name = self._name_of(entry) or names.fold_text(given_name)
        entry_ids = find_entry_ids(entry.attributes)
        user = DirectoryUser(
            name,
            entry.dn,
            next(iter(entry_ids), ""),
            AccountState.DISABLED,
            entry_ids=entry_ids,
            directory_id=self._settings.directory_id,
        )
        if self._is_disabled(entry):
            return user
        # Policies grant folders by name, so a name must not reach into another user's folder.
        if "/" in name:
            raise InvalidUserEntry(f"the name of {entry.dn} contains a slash")
        if names.fold_text(name) != names.fold_text(given_name):
            self._search_user(name)  # fails if another entry has the name too
        return user._replace(state=AccountState.ACTIVE, groups=self._find_groups(name, entry))

    def _find_groups(self, name: str, user: Entry) -> tuple[str, ...]:
        template = self._settings.group_filter
        is_nested = (
            self._settings.follows_nested_groups
            and "%d" in template
            and _TRANSITIVE_MATCH not in template
        )
        groups: set[str] = set()
        pending = self._search_groups(name, user)
        if (uid := self._find_member_uid(user)) not in ("", name):
            pending += self._search_groups(uid, user)
        while pending:
            group = pending.pop()
            if group.dn in groups:
                continue
            groups.add(group.dn)
            if len(groups) > GROUPS_MAX:
                raise InvalidUserEntry(f"{user.dn} is in more than {GROUPS_MAX} groups")
            if is_nested:
                if group.dn not in self._parents_by_group:
                    self._parents_by_group[group.dn] = self._search_groups(group.raw_dn, group)
                pending += self._parents_by_group[group.dn]
        return tuple(sorted(groups))

    def _find_member_uid(self, user: Entry) -> str:
        """Return the name under which POSIX groups list a user, if the filters use it, or ""."""
        settings, uids = self._settings, user.attributes.get("uid", ())
        is_used = names.compares_with_name(settings.group_filter, "memberuid")
        # Users may be able to edit an attribute that does not serve for signing in.
        is_trusted = names.compares_with_name(settings.user_filter, "uid")
        return uids[0].decode(errors="replace") if uids and is_used and is_trusted else ""

    def _search_groups(self, name: str, member: Entry) -> list[Entry]:
        query = names.fill_filter(self._settings.group_filter, name=name, dn=member.raw_dn)
        bases = self._settings.group_bases
        return [entry for base in bases for entry in self._connection.search(base, query)]


def _referral_message(base: str) -> str:
    return f"{base} contains a referral, which may hide groups: choose group bases without one"


def _empty_search_message(base: str, template: str) -> str:
    return (
        f"apart from the lookup account, no entry in {base} matches"
        f" {names.match_any_filter(template)}, or the lookup account may not see it"
    )
