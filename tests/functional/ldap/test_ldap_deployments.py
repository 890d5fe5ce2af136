"""LDAP in a cluster, without its library, and under the earlier releases."""

from pathlib import Path

import pytest

from tests.support.ldap_server import LdapServer, needs_slapd, sign_in
from tests.support.ldap_store import client_for, create_key, outcome_of, set_arguments
from tests.support.releases import extract_release
from tests.support.small_cluster import small_cluster
from tests.support.store_process import StoreProcess, served
from tests.support.waiting import eventually

pytestmark = [pytest.mark.timeout(300), needs_slapd]

SMALL = ("--drives", "1", "--workers", "1")


@pytest.mark.faults
def test_a_clusters_keeper_revokes_on_every_gateway_and_reports_an_outage(
    directory: LdapServer, tmp_path: Path
) -> None:
    with small_cluster(tmp_path, gateways=2) as cluster:

        def admin(*arguments: str) -> object:
            return cluster.admin(*arguments, "--url", cluster.admin_urls[0])

        user = directory.add_user("ann")
        admin(*set_arguments(directory.settings | {"sync_interval": "1s"}, directory.certificate))
        admin("ldap", "attach", "readwrite", "--user", "ann")
        session = sign_in(cluster.endpoints[0], "ann")
        clients = [client_for(each, session) for each in cluster.endpoints]

        def outcomes() -> set[str]:
            return {outcome_of(each.list_buckets) for each in clients}

        directory.stop()
        eventually(lambda: "ldap_unavailable" in str(admin("status")), 60)
        assert outcomes() == {"ok"}
        directory.start()
        directory.manage("delete", user)
        eventually(lambda: outcomes() == {"InvalidToken"}, 60)


@pytest.mark.soak
def test_a_store_without_the_library_explains_how_to_install_it(
    directory: LdapServer, tmp_path: Path
) -> None:
    (tmp_path / "ldap3.py").write_text("raise ImportError")
    store = StoreProcess(tmp_path / "store", SMALL, {"PYTHONPATH": str(tmp_path)}, tmp_path)
    try:
        message = store.start().refused(*set_arguments(directory.settings, directory.certificate))
    finally:
        store.kill()
    assert "extra `ldap`" in message


@pytest.mark.soak
def test_the_last_release_rejects_the_keys_and_sessions_of_directory_users(
    directory: LdapServer, tmp_path: Path
) -> None:
    release = extract_release("3b6c4af5", tmp_path / "release")
    old = StoreProcess(tmp_path / "store", SMALL, {"PYTHONPATH": str(release)}, tmp_path)
    try:
        old.start().stop()  # it could not open a store that was created in the newest format
    finally:
        old.kill()
    with served(old.directory, SMALL) as store:
        store.admin(*set_arguments(directory.settings, directory.certificate))
        store.admin("ldap", "attach", "readwrite", "--user", directory.add_user("bob"))
        credentials = (create_key(store, "bob"), sign_in(store.endpoint, "bob"), store.credentials)
    old = StoreProcess(store.directory, SMALL, {"PYTHONPATH": str(release)}, tmp_path)
    try:
        old.start()
        outcomes = [outcome_of(client_for(old.endpoint, each).list_buckets) for each in credentials]
    finally:
        old.kill()
    assert outcomes == ["InvalidAccessKeyId", "InvalidToken", "ok"]
