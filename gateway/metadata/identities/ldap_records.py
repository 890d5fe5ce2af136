"""Stored records of the LDAP directory: its settings, its users and their policy attachments.

They are kept apart from IAM's records. An earlier release therefore takes the owner of a directory
user's key or session for a deleted user, and rejects the request.
"""

from base64 import b32encode
from collections.abc import Sequence
from enum import StrEnum
from hashlib import sha256

from gateway.domain.ldap.accounts import AccountState, DirectoryUser
from gateway.domain.ldap.names import comparable_dn
from gateway.metadata import keys
from gateway.metadata.identities.records import read_records
from gateway.metadata.records import Record
from placement.metastore.interface import Metastore


class LdapSettingsRecord(Record, frozen=True, kw_only=True):
    """The directory's settings by name, without the bind password, which is encrypted."""

    is_enabled: bool
    values: tuple[tuple[str, str], ...]
    sealed_password: bytes
    directory_id: str = ""


class LdapUserRecord(Record, frozen=True, kw_only=True):
    """The last known state of a user who has had a session or an access key.

    None of the user's sessions lasts beyond `sessions_end_ms`. The state counts only while
    `directory_id` is that of the settings.
    """

    name: str
    dn: str
    entry_id: str
    state: AccountState
    groups: tuple[str, ...]
    sessions_end_ms: int = 0
    directory_id: str = ""
    checked_ms: int = 0  # a time at which the directory gave this state

    def supersedes(self, other: LdapUserRecord) -> bool:
        """Return whether this state wins over another site's. Clocks differ, so a lost account always counts."""
        is_revival = self.state is AccountState.ACTIVE and other.state is not AccountState.ACTIVE
        return self.checked_ms > other.checked_ms and not is_revival

    @property
    def user(self) -> DirectoryUser:
        return DirectoryUser(
            self.name, self.dn, self.entry_id, self.state, self.groups, self.directory_id
        )


class LdapEntryKind(StrEnum):
    USER = "user"
    GROUP = "group"


class LdapAttachmentRecord(Record, frozen=True, kw_only=True):
    """The managed policies of a user's or group's DN. `attached` and `origin` are as in IAM's.

    `entry_id` identifies the user who had the DN at the time, if that is known. `denies_all` is set
    by an import that could not copy a policy with a Deny.
    """

    kind: LdapEntryKind
    dn: str
    attached: tuple[str, ...] = ()
    entry_id: str = ""
    origin: str = ""
    denies_all: bool = False

    def is_for_earlier_entry(self, entry_id: str) -> bool:
        """Return whether the policies were attached while somebody else had the DN."""
        return self.entry_id not in ("", entry_id)


def attachment_id(kind: LdapEntryKind, dn: str) -> str:
    """Return the ID of a DN's attachments, which is the same for all spellings of the DN."""
    return f"{kind}-{b32encode(sha256(comparable_dn(dn).encode()).digest()[:20]).decode()}"


async def read_user_attachments(
    metastore: Metastore, dn: str, groups: Sequence[str]
) -> list[LdapAttachmentRecord]:
    """Return the attachments of a user's DN and of its groups."""
    ids = [attachment_id(LdapEntryKind.USER, dn)]
    ids += [attachment_id(LdapEntryKind.GROUP, each) for each in groups]
    wanted = [keys.ldap_attachment(each) for each in ids]
    found = await read_records(metastore, LdapAttachmentRecord, wanted)
    return [each for each in found if each is not None]
