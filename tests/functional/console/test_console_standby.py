"""The console tells every user when its site is a read-only standby."""

from contextlib import closing
from pathlib import Path

from tests.functional.console.test_console import sign_in, visitor
from tests.support.iam_clients import User, client_of
from tests.support.site_pair import QUICK_SITES, linked, site_store
from tests.support.store_process import served
from tests.support.waiting import eventually

NOTICE = "This site accepts no changes, because it is a standby"


def test_every_page_has_the_notice_until_the_site_is_promoted(tmp_path: Path) -> None:
    options = ("--console-port", "0", "--workers", "1", "--drives", "1")
    with (
        site_store(tmp_path / "first", 1) as first,
        served(tmp_path / "second", options, constants=QUICK_SITES) as second,
        linked(first, second) as pair,
        closing(visitor(second)) as browser,
    ):
        first.client().create_bucket(Bucket="data")
        user = User(first, client_of(first, "iam", *first.credentials), "without-permissions")
        pair.connect()
        pair.catch_up()
        for credentials in (second.credentials, (user.key, user.secret)):
            sign_in(browser, *credentials)
            for page in ("/unknown", "/", "/keys", "/objects?bucket=data", "/identity"):
                assert NOTICE in browser.get(page).text, page
        second.admin("site", "promote")
        eventually(lambda: NOTICE not in browser.get("/").text, 30)
