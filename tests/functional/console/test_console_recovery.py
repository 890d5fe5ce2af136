"""Finding and undoing damage in the web console, on a store with a default history."""

import re

import pytest

from tests.functional.bucket_history.generator.stores import FAST_KEEPER, SHORT_DAYS
from tests.functional.bucket_history.test_stolen_key import (
    assert_restored,
    bodies,
    honest_client,
    misuse,
    prepare,
)
from tests.functional.console.test_console_objects import signed_in
from tests.functional.console_server import console_of
from tests.functional.history_fixtures import set_policy, statement
from tests.support.iam_clients import User, client_of, policy
from tests.support.store_process import served

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]


@pytest.fixture
def store(tmp_path):
    with served(tmp_path / "data", (), SHORT_DAYS, FAST_KEEPER) as own:
        yield own


@pytest.fixture
def console(store):
    with console_of(store) as address:
        yield address


def test_damage_by_a_stolen_key_is_undone_by_clicking(store, console, window):
    s3 = store.client()
    user, objects = prepare(store)
    expected = dict(objects)
    with honest_client(s3, expected):
        misuse(store, user)
        window.open(console)
        window.click("photos")
        window.click("History")
        window.wait_for_text("4 deleted, 4 overwritten, 1 created")
        assert window.faults() == {}
        window.click("#activity tr:has(strong) a")  # the only burst that changed settings
        window.wait_for_text(f"made by: {user.key}")
        window.wait_for_text("Revoke the key")
        window.click("Keep settings")
        window.wait_for_text("may delete the restored objects again")
        window.click("Restore settings")
        window.wait_for_text("Settings to restore: Lifecycle rules, Bucket policy")
        assert window.faults() == {}
        window.click("Start the rewind")
        window.wait_for_text("The rewind has finished.")
    result = window.run("return location.href")
    window.click("Deleted buckets")
    window.wait_for_text("papers")
    assert window.faults() == {}
    window.click("Undelete papers")
    window.click("[name=at][value$=z]")
    window.click("Undo only the changes of the key that deleted it")
    window.click("Restore settings")
    assert window.faults() == {}
    window.click("Undelete the bucket")
    window.wait_for_text("The rewind has finished.")
    assert_restored(s3, expected)
    assert bodies(s3, "papers") == objects

    window.open(result)
    window.click("Undo …")
    window.wait_for_text("Settings to restore: Lifecycle rules, Bucket policy")

    window.open(f"{console}/history?bucket=papers")
    corner = "const at = document.querySelector('.plot').getBoundingClientRect(); return [at.right - 2, at.top + 2]"
    x, y = window.run(corner)
    for kind in ("mousePressed", "mouseReleased"):
        window.command("Input.dispatchMouseEvent", type=kind, x=x, y=y, button="left", clickCount=1)
    window.wait_for_text(f"made by: {user.key}")


def test_default_is_set_and_deleted_buckets_are_renamed_and_discarded(store, console, window):
    s3 = store.client()
    window.open(f"{console}/store")
    window.click("Default history")
    window.wait_for_text("New buckets keep no history.")
    assert window.faults() == {}
    window.click("Turn on history")
    window.wait_for_element("#first-steps li:first-child .done")
    s3.create_bucket(Bucket="first")
    set_policy(s3, "first", statement("Deny", "*", "s3:GetObject", "first/*"))
    with signed_in(console, *store.credentials) as (client, _):
        assert "New buckets keep history for 7 days." in client.get("/buckets/new").text
        assert "can undelete the bucket" in client.get("/settings?bucket=first").text
        assert "cannot be read" in client.get("/history?bucket=first&token=x&span=x").text
        client.post("/buckets/delete", data={"bucket": "first"})
        s3.create_bucket(Bucket="first")
        (bucket_id,) = re.findall(r'dialog="undelete-(\w+)', client.get("/buckets/deleted").text)
        for form, text in (
            ({"id": "x"}, "does not exist"),
            ({}, "already taken"),
            ({"name": "A"}, "lowercase"),
            ({"with_settings": "on"}, "choose a time too"),
            ({"at": "typed", "time": ""}, "Enter a date"),
            ({"at": "typed", "time": "2020-01-01T00:00:00.000Z"}, "does not include that moment"),
            ({"name": "second"}, "were removed: Bucket policy"),
        ):
            assert text in client.post("/buckets/undelete", data={"id": bucket_id, **form}).text
        assert client.post("/buckets/default-history", data={"days": "x"}).status_code == 400
        client.post("/buckets/default-history", data={"off": "on"})
        assert "keep no history" in client.get("/buckets/default-history").text
    s3.delete_bucket(Bucket="second")
    window.open(console)
    window.click("Deleted buckets")
    window.wait_for_text("second")
    window.size(390, 800)
    assert window.run("return document.querySelector('td time').getClientRects().length") <= 2
    window.size(1100, 800)
    window.click("Discard second")
    window.fill("#confirm input", "second")
    window.confirm()
    window.wait_for_text("No deleted buckets")


def test_undo_is_offered_only_to_users_who_can_read_the_deleted_objects(store, console):
    s3, iam = store.client(), client_of(store, "iam", *store.credentials)
    store.admin("settings", "set", "--default-keep", "1d")
    s3.create_bucket(Bucket="photos")
    usual = ["s3:List*", "s3:*Object", "s3:ReadBucketChanges"]
    for name, extra in (("denied", []), ("allowed", ["s3:ReadObjectHistory"])):
        s3.put_object(Bucket="photos", Key=name)
        user, document = User(store, iam, name), policy("Allow", usual + extra)
        iam.put_user_policy(UserName=name, PolicyName="own", PolicyDocument=document)
        with signed_in(console, user.key, user.secret) as (client, _):
            text = client.post("/objects/delete", data={"bucket": "photos", "key": name}).text
        assert f"Deleted {name}." in text
        assert ("/objects/undo" in text) == bool(extra)
