"""Runs a real OpenLDAP server on loopback, with TLS, and signs its users in to a store."""

import contextlib
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import ldap3
import pytest
from minio.credentials.providers import LdapIdentityProvider
from urllib3 import PoolManager

from tests.support.doubles.certificates import certificate_for_loopback
from tests.support.local_cluster import free_ports
from tests.support.programs import find_program
from tests.support.waiting import eventually

needs_slapd = pytest.mark.skipif(not find_program("slapd"), reason="slapd is not installed")

SUFFIX = "dc=example,dc=com"
PEOPLE, GROUPS = f"ou=people,{SUFFIX}", f"ou=groups,{SUFFIX}"
LOOKUP_DN, LOOKUP_PASSWORD = f"cn=lookup,{SUFFIX}", "lookup pass=word"
PASSWORD = "correct hörse & battery"
"""The password of every user."""
MANAGER = (f"cn=manager,{SUFFIX}", "manager-password")
_CONFIG = """
include /etc/ldap/schema/core.schema
include /etc/ldap/schema/cosine.schema
include /etc/ldap/schema/inetorgperson.schema
include /etc/ldap/schema/nis.schema
modulepath /usr/lib/ldap
moduleload back_mdb
moduleload ppolicy
allow bind_anon_dn
TLSCertificateFile {certificate}
TLSCertificateKeyFile {key}
database mdb
dbnosync
directory {directory}
suffix "{suffix}"
rootdn "{manager[0]}"
rootpw {manager[1]}
overlay ppolicy
ppolicy_default "cn=password-rules,{suffix}"
limits dn.exact="cn=lookup,{suffix}" size=30
access to attrs=userPassword by anonymous auth
access to attrs=pwdFailureTime by group="cn=failures-readers,{suffix}" read
access to attrs=entryUUID by group="cn=ids-readers,{suffix}" read
access to dn.children="ou=people,{suffix}" by group="cn=people-readers,{suffix}" read
access to dn.children="ou=groups,{suffix}" by group="cn=groups-readers,{suffix}" read
access to * by users read
"""
"""As Active Directory does, the server accepts an empty password as an anonymous bind."""


class LdapServer:
    """An OpenLDAP server. `ldaps` and `plain` are its addresses, and `plain` offers StartTLS."""

    def __init__(self, directory: Path) -> None:
        (directory / "data").mkdir(parents=True)
        self._directory = directory
        self.certificate, key = certificate_for_loopback(directory)
        self._ports = free_ports(2)
        self.ldaps, self.plain = (f"127.0.0.1:{port}" for port in self._ports)
        (directory / "slapd.conf").write_text(
            _CONFIG.format(
                certificate=self.certificate,
                key=key,
                directory=directory / "data",
                suffix=SUFFIX,
                manager=MANAGER,
            )
        )
        self.process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        urls = f"ldaps://{self.ldaps} ldap://{self.plain}"
        command = [find_program("slapd") or "", "-d", "0", "-h", urls, "-f", "slapd.conf"]
        self.process = subprocess.Popen(command, cwd=self._directory)
        eventually(lambda: is_listening(self._ports[1]), 30, "slapd did not start")

    def stop(self) -> None:
        if self.process is not None:
            self.process.terminate()
            self.process.wait()

    @property
    def settings(self) -> dict[str, str]:
        """The settings that MinIO and Ostraka have in common."""
        return {
            "server_addr": self.ldaps,
            "lookup_bind_dn": LOOKUP_DN,
            "lookup_bind_password": LOOKUP_PASSWORD,
            "user_dn_search_base_dn": PEOPLE,
            "user_dn_search_filter": "(&(objectClass=inetOrgPerson)(uid=%s))",
            "group_search_base_dn": GROUPS,
            "group_search_filter": "(&(objectClass=groupOfNames)(member=%d))",
        }

    def manage(self, operation: str, *arguments: Any, **options: Any) -> None:
        """Run an operation of ldap3 as the directory's manager."""
        server = ldap3.Server(self.plain, get_info=ldap3.NONE)
        connection = ldap3.Connection(server, *MANAGER, auto_bind=True, check_names=False)
        try:
            assert getattr(connection, operation)(*arguments, **options), connection.result
        finally:
            connection.unbind()

    def add_user(self, name: str, rdn: str = "") -> str:
        dn = f"{rdn or f'uid={name}'},{PEOPLE}"
        attributes = {"uid": name, "sn": name, "userPassword": PASSWORD.encode()}
        self.manage("add", dn, "inetOrgPerson", attributes | ({} if rdn else {"cn": name}))
        return dn

    def add_group(self, name: str, *members: str) -> str:
        dn = f"cn={name},{GROUPS}"
        self.manage("add", dn, "groupOfNames", {"member": [MANAGER[0], *members]})
        return dn

    def replace(self, dn: str, attribute: str, *values: str) -> None:
        self.manage("modify", dn, {attribute: [(ldap3.MODIFY_REPLACE, list(values))]})

    def set_members(self, group: str, *members: str) -> None:
        self.replace(group, "member", MANAGER[0], *members)

    @contextlib.contextmanager
    def hidden(self, unit: str) -> Iterator[None]:
        """Take away the lookup account's right to read "people", "groups", "ids" or "failures"."""
        self.set_members(f"cn={unit}-readers,{SUFFIX}")
        try:
            yield
        finally:
            self.set_members(f"cn={unit}-readers,{SUFFIX}", LOOKUP_DN)


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def ldap_server(directory: Path) -> contextlib.AbstractContextManager[LdapServer]:
    return running(LdapServer(directory))


@contextlib.contextmanager
def running(server: LdapServer) -> Iterator[LdapServer]:
    """Run a directory that has a lookup account, and one user and one group that no test changes."""
    try:
        server.start()
        server.manage("add", SUFFIX, ["dcObject", "organization"], {"o": "Example"})
        server.manage("add", LOOKUP_DN, "person", {"sn": "-", "userPassword": LOOKUP_PASSWORD})
        for unit in ("people", "groups"):
            server.manage("add", f"ou={unit},{SUFFIX}", "organizationalUnit")
        for unit in ("people", "groups", "ids", "failures"):
            server.manage(
                "add", f"cn={unit}-readers,{SUFFIX}", "groupOfNames", {"member": LOOKUP_DN}
            )
        server.add_group("bystanders", server.add_user("bystander"))
        yield server
    finally:
        server.stop()


def sign_in(endpoint: str, name: str, password: str = PASSWORD, **options: Any) -> tuple[str, ...]:
    """Return the access key, secret key and token that minio-py's provider obtains."""
    with PoolManager(retries=False) as pool:
        found = LdapIdentityProvider(
            endpoint, name, password, http_client=pool, **options
        ).retrieve()
    return found.access_key, found.secret_key, found.session_token or ""


def try_sign_in(endpoint: str, name: str, password: str = PASSWORD) -> httpx.Response:
    """Send a sign-in as a form, as minio-go does."""
    form = {"Action": "AssumeRoleWithLDAPIdentity", "Version": "2011-06-15"}
    form |= {"LDAPUsername": name, "LDAPPassword": password}
    return httpx.post(endpoint, data=form, trust_env=False, verify=False, timeout=60)
