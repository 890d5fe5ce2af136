"""A primary that sends forged records gains no admin rights at its standby."""

import pytest
from msgspec.structs import replace

from gateway.metadata import keys
from gateway.metadata.limit_records import StoreSettings
from gateway.metadata.records import (
    AccessKeyRecord,
    AccountRecord,
    Record,
    RecordError,
    decode,
    encode,
)
from gateway.metadata.sites.followed import is_followed
from tests.support.doubles.metadata_doubles import Rig

ROOT_KEY = AccessKeyRecord(
    access_key="KEY",
    account_id=keys.ROOT_ACCOUNT_ID,
    sealed_secret=b"s",
    sealing_key="",
    created_ms=0,
)
USER_KEY = replace(ROOT_KEY, user_id="user")
ACCOUNT = AccountRecord(account_id="1", canonical_id="", name="a", email="", created_ms=0)


@pytest.mark.parametrize(
    ("key", "forged", "own"),
    [
        (b"k/KEY", ROOT_KEY, None),
        (b"k/KEY", replace(USER_KEY, grant_ids=("grant",)), None),
        (b"k/KEY", USER_KEY, ROOT_KEY),
        (b"k/OTHER", USER_KEY, None),
        (b"a/1", replace(ACCOUNT, account_id=keys.ROOT_ACCOUNT_ID), None),
    ],
)
async def test_forged_identities_are_rejected(
    key: bytes, forged: Record, own: Record | None
) -> None:
    with pytest.raises(RecordError, match="of its own"):
        await Rig().metadata.portable.to_stored(key, encode(forged), encode(own) if own else None)


async def test_a_sites_own_fields_are_not_taken_from_its_peer() -> None:
    portable = Rig().metadata.portable
    stored = await portable.to_stored(b"a/1", encode(replace(ACCOUNT, is_root=True)), None)
    assert stored == encode(ACCOUNT)
    forged = StoreSettings(default_keep_seconds=1, default_encryption="AES256")
    own = encode(StoreSettings(default_keep_seconds=99))
    stored = await portable.to_stored(keys.STORE_SETTINGS, encode(forged), own)
    assert decode(StoreSettings, stored or b"") == replace(forged, default_keep_seconds=99)
    assert not any(map(is_followed, (keys.ADMIN_GRANTS, keys.SITE, keys.HISTORY_HEADS)))
