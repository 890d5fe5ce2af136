"""A store and a real OpenLDAP server that the tests of one module share."""

from collections.abc import Iterator

import pytest

from tests.support.ldap_server import LdapServer, ldap_server
from tests.support.ldap_store import set_arguments
from tests.support.store_process import NO_WAITING_FOR_LIMITS, StoreProcess, served


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LdapServer]:
    with ldap_server(tmp_path_factory.mktemp("slapd")) as server:
        yield server


@pytest.fixture(scope="module")
def store(
    directory: LdapServer, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[StoreProcess]:
    """A store with the bucket `shared`, which rechecks its directory users every second."""
    home = tmp_path_factory.mktemp("ldap")
    options = (
        *("--drives", "1", "--workers", "1", "--console-port", "0"),
        *("--audit-log", str(home / "audit.log"), "--access-log", str(home / "access.log")),
    )
    with served(home / "store", options, constants=NO_WAITING_FOR_LIMITS) as running:
        settings = directory.settings | {"sync_interval": "1s"}
        running.admin(*set_arguments(settings, directory.certificate))
        running.client().create_bucket(Bucket="shared")
        yield running
