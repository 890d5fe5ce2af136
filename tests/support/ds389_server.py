"""Runs a real 389 Directory Server on loopback, with all of its files in one directory."""

import contextlib
import getpass
import re
import shutil
import subprocess
from base64 import b64encode
from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path

import pytest

from tests.support.ldap_server import LOOKUP_DN, MANAGER, SUFFIX, LdapServer, is_listening, running
from tests.support.programs import find_program
from tests.support.waiting import eventually

needs_389 = pytest.mark.skipif(not find_program("ns-slapd"), reason="389-ds-base is not installed")

_TEMPLATES = Path("/usr/share/dirsrv/data")
_ERRORS_LOG_LEVEL = "266354688"
"""The default level. Any `-d` keeps the server in the foreground."""
_SETTINGS = """dn: cn=config
nsslapd-listenhost: 127.0.0.1
nsslapd-threadnumber: 2
"""
_ENTRY_UUID_PLUGIN = """
dn: cn=entryuuid,cn=plugins,cn=config
objectclass: top
objectclass: nsSlapdPlugin
cn: entryuuid
nsslapd-pluginpath: libentryuuid-plugin
nsslapd-plugininitfunc: entryuuid_plugin_init
nsslapd-plugintype: betxnpreoperation
nsslapd-pluginenabled: on
"""
"""Gives each entry its second ID. The template lacks this plugin."""


class Ds389Server(LdapServer):
    """A server without TLS. `dscreate` is not used, because it writes to system directories."""

    def start(self) -> None:
        home = self._directory
        shutil.copytree("/etc/dirsrv/config", home, dirs_exist_ok=True)
        shutil.copytree("/etc/dirsrv/schema", home / "schema")
        values = {
            "schema_dir": home / "schema",
            "db_dir": home / "data",
            "db_home_dir": home / "data",
            "db_lib": "bdb",
            "ds_bename": "userroot",
            "ds_suffix": SUFFIX,
            "ds_port": self._ports[1],
            "ds_user": getpass.getuser(),
            "rootdn": MANAGER[0],
            "ds_passwd": "{SHA256}" + b64encode(sha256(MANAGER[1].encode()).digest()).decode(),
            "fqdn": "localhost",
            "ldapi_enabled": "off",
            "ldapi_autobind": "off",
        }
        template = "\n".join(
            (_TEMPLATES / f"template-{name}.ldif").read_text() for name in ("dse", "suffix-db")
        )
        template += _ENTRY_UUID_PLUGIN
        template = re.sub(r"\n\n(?:\n|#.*\n)+", "\n\n", template)  # the server's parser is strict
        config = re.sub(r"%(\w+)%", lambda found: str(values.get(found[1], home)), template)
        (home / "dse.ldif").write_text(config.replace("dn: cn=config\n", _SETTINGS, 1))
        # Without `-i`, the server takes /dev/null as its PID file, and makes it read-only.
        self.process = process = subprocess.Popen(
            [
                find_program("ns-slapd") or "",
                "-D",
                home,
                "-i",
                home / "pid",
                "-d",
                _ERRORS_LOG_LEVEL,
            ]
        )
        eventually(lambda: process.poll() is not None or is_listening(self._ports[1]), 60)
        assert process.poll() is None, "ns-slapd did not start"

    @property
    def settings(self) -> dict[str, str]:
        return super().settings | {"server_addr": self.plain, "server_insecure": "on"}

    def let_lookup_read(self, *attributes: str) -> None:
        """Replace the lookup account's rights. As in the sample tree, they name each attribute."""
        rule = f'acl "lookup"; allow (read,search) userdn="ldap:///{LOOKUP_DN}";'
        self.replace(SUFFIX, "aci", f'(targetattr="{"||".join(attributes)}")(version 3.0; {rule})')


@contextlib.contextmanager
def ds389_server(directory: Path) -> Iterator[Ds389Server]:
    server = Ds389Server(directory / f"slapd-{directory.name}")
    with running(server):
        yield server
