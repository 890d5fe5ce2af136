"""Remote stores: validation and encrypted secrets."""

import asyncio

import pytest

from gateway.domain.replication import ReplicationTarget, parse_destination_arn
from gateway.metadata.settings.remotes import (
    REMOTES_MAX,
    NoSuchRemote,
    RemoteExists,
    RemoteInvalid,
    RemoteRecord,
)
from ops.admin.targets import remote_view
from placement.metastore.interface import Range
from tests.support.doubles.metadata_doubles import Rig

URL = "https://store.example:9000"


def create_remote(*arguments: str) -> RemoteRecord:
    return asyncio.run(Rig().metadata.remotes.create(*arguments))


@pytest.mark.parametrize(
    ("url", "stored"),
    [
        (URL, URL),
        (f"{URL}/", URL),
        ("http://[::1]:80", "http://[::1]:80"),
    ],
)
def test_remote_url_is_normalized(url: str, stored: str) -> None:
    assert create_remote("other", url, "AKIA", "secret").url == stored


@pytest.mark.parametrize(
    "url",
    [
        *("", "store.example", "ftp://store.example", "http://", "http://a b", f"{URL}\n"),
        *(f"{URL}/path", f"{URL}/?a", f"{URL}/#a", f"{URL}0000", "http://ann:hidden@store.example"),
    ],
)
def test_invalid_url_is_rejected_without_revealing_its_password(url: str) -> None:
    with pytest.raises(RemoteInvalid) as raised:
        create_remote("other", url, "AKIA", "secret")
    assert "hidden" not in str(raised.value)


@pytest.mark.parametrize(
    "arguments",
    [
        ("", URL, "AKIA", "hidden"),
        ("a/b", URL, "AKIA", "hidden"),
        ("other", URL, "", "hidden"),
        ("other", URL, "AKIA,", "hidden"),
        ("other", URL, "AKIA", ""),
        ("other", URL, "AKIA", "hidden\r\nA: b"),
        ("other", URL, "AKIA", "hidden", "a/b"),
    ],
)
def test_credentials_that_cannot_sign_are_rejected(arguments: tuple[str, ...]) -> None:
    with pytest.raises(RemoteInvalid) as raised:
        create_remote(*arguments)
    assert "hidden" not in str(raised.value)


async def test_a_remote_lasts_until_it_is_replaced_or_deleted() -> None:
    rig = Rig()
    remotes = rig.metadata.remotes
    first = await remotes.create("other", URL, "AKIA", "olive-secret")
    assert (first.region, remotes.decrypt_secret_key(first)) == ("us-east-1", "olive-secret")
    with pytest.raises(RemoteExists):
        await remotes.create("other", "http://elsewhere", "AKIA", "fig")
    assert await remotes.read("other") == first
    await remotes.create("other", URL, "AKIB", "fig", "eu-west-1", replace=True)
    (changed,) = await remotes.list()
    assert (changed.access_key, changed.region) == ("AKIB", "eu-west-1")
    assert remotes.decrypt_secret_key(changed) == "fig"
    stored = await rig.memory.range(Range(b"\x00", b"\xff"))
    assert not any(b"olive" in kv.value or b"fig" in kv.value for kv in stored.kvs)
    await remotes.delete("other")
    assert not await remotes.has("other")
    with pytest.raises(NoSuchRemote):
        await remotes.delete("other")


async def test_number_of_remotes_is_limited() -> None:
    remotes = Rig().metadata.remotes
    for number in range(REMOTES_MAX):
        await remotes.create(str(number), URL, "AKIA", "secret")
    with pytest.raises(RemoteInvalid, match="limit of"):
        await remotes.create("more", URL, "AKIA", "secret")
    await remotes.create("7", URL, "AKIA", "another", replace=True)


async def test_reported_arn_names_a_bucket_of_the_remote() -> None:
    view = remote_view(await Rig().metadata.remotes.create("other", URL, "AKIA", "secret"))
    assert parse_destination_arn(view.arn) == ReplicationTarget("other", "BUCKET")
