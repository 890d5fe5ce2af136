"""389 Directory Server, which answers alike for deleted and hidden entries, and gives each two IDs."""

from collections.abc import Iterator

import pytest

from tests.support.ds389_server import Ds389Server, ds389_server, needs_389
from tests.support.ldap_server import sign_in, try_sign_in
from tests.support.ldap_store import client_for, create_key, outcome_of
from tests.support.store_process import StoreProcess
from tests.support.waiting import eventually

pytestmark = [pytest.mark.faults, needs_389]

SEARCHED = ("objectClass", "uid", "member")


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Ds389Server]:
    with ds389_server(tmp_path_factory.mktemp("ds389")) as server:
        server.let_lookup_read(*SEARCHED, "nsUniqueId")
        yield server


@pytest.fixture(scope="module", autouse=True)
def recheck_only_on_request(store: StoreProcess) -> None:
    """Keep the keeper from storing a state that it saw between two changes of the directory."""
    store.admin("ldap", "set", "sync_interval=1h")


def states(store: StoreProcess, name: str) -> list[str]:
    return [each["state"] for each in store.admin("ldap", "users") if each["name"] == name]


def test_a_deletion_revokes_access_and_missing_rights_do_not(
    store: StoreProcess, directory: Ds389Server
) -> None:
    deleted = directory.add_user("deleted")
    group = directory.add_group("staff", deleted, directory.add_user("member"))
    store.admin("ldap", "attach", "readwrite", "--group", group)
    credentials = (create_key(store, "deleted"), sign_in(store.endpoint, "member"))
    clients = [client_for(store.endpoint, each) for each in credentials]

    def outcomes() -> list[str]:
        return [outcome_of(each.list_objects_v2, Bucket="shared") for each in clients]

    directory.let_lookup_read("description")
    assert "may not see it" in " ".join(store.refused("ldap", "sync").split())
    assert states(store, "deleted") == ["active"]
    directory.let_lookup_read(*SEARCHED, "nsUniqueId")
    directory.manage("delete", deleted)
    assert store.admin("ldap", "sync")["unverified"] == 0
    eventually(lambda: outcomes() == ["InvalidAccessKeyId", "ok"], 30)
    directory.manage("delete", group)
    store.admin("ldap", "sync")
    eventually(lambda: outcomes() == ["InvalidAccessKeyId", "AccessDenied"], 30)
    assert try_sign_in(store.endpoint, "member").status_code == 403


def test_a_user_stays_the_same_when_other_ids_become_readable(
    store: StoreProcess, directory: Ds389Server
) -> None:
    directory.let_lookup_read(*SEARCHED, "nsUniqueId")
    keyed, attached = directory.add_user("keyed"), directory.add_user("attached")
    create_key(store, "keyed")
    store.admin("ldap", "attach", "readwrite", "--user", attached)

    directory.let_lookup_read(*SEARCHED, "nsUniqueId", "entryUUID")
    store.admin("ldap", "sync")
    store.admin("ldap", "attach", "readwrite", "--user", keyed)
    for name in ("keyed", "attached"):
        assert try_sign_in(store.endpoint, name).status_code == 200
        create_key(store, name)
        assert states(store, name) == ["active"]

    directory.let_lookup_read(*SEARCHED, "entryUUID")
    assert "no longer read the ID" in " ".join(store.refused("ldap", "sync").split())
    assert states(store, "keyed") == ["active"]

    directory.let_lookup_read(*SEARCHED, "nsUniqueId", "entryUUID")
    directory.manage("delete", keyed)
    directory.add_user("keyed")
    store.admin("ldap", "sync")
    assert states(store, "keyed") == ["replaced"]
