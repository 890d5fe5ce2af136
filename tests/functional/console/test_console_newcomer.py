"""A new user's first tasks in the web console need no documentation and few clicks."""

import re
from typing import Any

import pytest

from ops.console.store import StoreClient
from tests.functional.chromium import Browser
from tests.support.doubles.health_inputs import document, machine
from tests.support.store_process import StoreProcess


def test_deleted_file_is_restored_in_three_clicks(
    window: Browser, console: str, s3: Any, bucket: str
) -> None:
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    for key in ("gone & back.txt", "kept.txt"):
        s3.put_object(Bucket=bucket, Key=key, Body=b"a")
    s3.delete_object(Bucket=bucket, Key="gone & back.txt")
    window.open(f"{console}/?prefix={bucket}")
    window.click(bucket)
    window.click("Show deleted")
    window.click("Restore")
    window.wait_for_text("Restored gone & back.txt.")
    assert s3.get_object(Bucket=bucket, Key="gone & back.txt")["Body"].read() == b"a"


def test_unversioned_bucket_explains_that_deletes_are_permanent(
    window: Browser, console: str, bucket: str
) -> None:
    window.open(f"{console}/objects?bucket={bucket}&deleted=on")
    window.wait_for_text("Versioning is off for this bucket, so deletion is permanent.")
    window.click("Turn on versioning")
    window.wait_for_text("Enable versioning")


def test_a_colleague_reads_one_folder_for_a_week(
    window: Browser, console: str, s3: Any, bucket: str, root_iam: Any
) -> None:
    for key in ("reports/may.txt", "secret/plan.txt"):
        s3.put_object(Bucket=bucket, Key=key, Body=b"a")
    window.open(f"{console}/objects?bucket={bucket}")
    window.click("reports/")
    window.click("Grant access")
    window.press("\ue00c")  # escape
    assert not window.run("return document.querySelector('dialog[open]')")
    window.press("\ue007")  # enter, with the focus back on the button
    window.fill("#grant [name=name]", "ben")
    assert window.faults() == {}
    window.click("#grant .main")
    window.wait_for_text("New access key for ben")
    key, secret, address, *_ = window.run(
        "return [...document.querySelectorAll('input[readonly]')].map((each) => each.value)"
    )
    (policy,) = root_iam.list_user_policies(UserName="ben")["PolicyNames"]
    document = root_iam.get_user_policy(UserName="ben", PolicyName=policy)["PolicyDocument"]
    assert re.search(r"DateLessThanEquals.*T23:59:59Z", str(document))

    window.click("Sign out")
    window.wait_for_element("[name=access_key]")
    window.open(address)
    window.fill("[name=access_key]", key)
    window.fill("[name=secret_key]", secret)
    window.click("form[action='/login'] .main")
    window.wait_for_text("may.txt")
    window.click("Buckets")
    window.wait_for_element("reports/")
    assert "Create bucket" not in window.text()
    window.click("Open by name")
    window.fill("[name=bucket]", bucket)
    window.fill("[name=folder]", "reports")
    window.click("Open")
    window.wait_for_text("may.txt")
    root_iam.delete_user_policy(UserName="ben", PolicyName=policy)
    root_iam.delete_access_key(UserName="ben", AccessKeyId=key)
    root_iam.delete_user(UserName="ben")


def test_overview_explains_why_the_store_is_degraded(
    store: StoreProcess, chromium: Browser, console: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    original = StoreClient.admin_request

    async def with_an_offline_drive(self: StoreClient, *args: Any, **more: Any) -> Any:
        response = await original(self, *args, **more)
        if args[1] == "v1/status":
            response = document(machine("muuuuu"))
        return response

    monkeypatch.setattr(StoreClient, "admin_request", with_an_offline_drive)
    chromium.command("Network.clearBrowserCookies")
    chromium.open(console)
    chromium.fill("[name=access_key]", store.credentials[0])
    chromium.fill("[name=secret_key]", store.credentials[1])
    chromium.click("form[action='/login'] .main")
    chromium.wait_for_text("A drive is offline: /mnt/d1")
    chromium.click(".finding summary")
    chromium.wait_for_text("What it means")


def test_repeated_and_outer_spaces_in_names_are_visible(
    window: Browser, console: str, s3: Any, bucket: str
) -> None:
    keys = [" a b", "a  b", "a b", "a b "]
    for key in keys:
        s3.put_object(Bucket=bucket, Key=key)
    window.open(f"{console}/objects?bucket={bucket}")
    names = "[...document.querySelectorAll('a.name > :last-child')]"
    assert window.run(f"return {names}.map((each) => each.innerText)") == keys
    assert window.run("return document.querySelectorAll('.spaces').length") == 3
