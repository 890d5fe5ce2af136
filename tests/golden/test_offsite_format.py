"""An offsite copy outlives the release that wrote it, so its names and records must stay readable."""

from base64 import b64decode

import pytest

from gateway.metadata.records import Record
from ops.keeper.offsite.layout import (
    CopyCipher,
    CopyDamaged,
    CopyState,
    SavedVersion,
    SettingsShare,
    StoredData,
    slot_of,
    state_name,
)
from placement.key_chain import KeyChain
from placement.runtime.clock import SystemRandomness

CIPHER = CopyCipher(KeyChain(bytes(range(32))), (), SystemRandomness())
DATA = StoredData(name="n", version="v", size_bytes=1, sha256=b"s")
SEALED = [
    (
        SavedVersion(key=b"k", bucket="b", encoded=b"e", data=DATA, data_key=b"d"),
        "SsNFp4tw11nxO4qWKYE+2w8wWZ9PN6QtcNvxaTPjQTlqPK84mj1JqHs2AYymkySMNqxm",
    ),
    (SettingsShare(records={b"k": b"v"}), "/HNiR7KjYiBcGHNEY8xtae5g5769QM7wY6G1NKOKlUoGzHcQSw=="),
    (
        CopyState(
            cluster_id=b"c",
            region="r",
            sequence=2,
            copy_keys=(b"k",),
            complete_ms=3,
            settings=(DATA,),
        ),
        "tfbhFw3AQSH7zC5JUmC1/ibniJqUPco2IhDyGHQ5I84Q3dZ8o4s/J9A7YPjxM/nbEz3l",
    ),
]


@pytest.mark.parametrize(("record", "sealed"), SEALED)
def test_a_record_opens_only_under_its_name(record: Record, sealed: str) -> None:
    assert CIPHER.open("name", type(record), b64decode(sealed)) == record
    with pytest.raises(CopyDamaged):
        CIPHER.open("other", type(record), b64decode(sealed))


def test_names_are_unchanged() -> None:
    assert slot_of(b"key") == "2c7/0e12b7a0646f92279f427c7b38e7334d8e538"
    assert state_name(400) == "_ostraka/state/999999999997"
