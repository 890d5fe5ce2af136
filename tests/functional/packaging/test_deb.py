"""The Debian package: built, installed with dpkg, run as its unit says, and removed."""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

from tests.functional import namespaces
from tests.functional.packaging.installed_store import check_imports, check_serving
from tests.functional.packaging.private_machine import PrivateMachine, private_machine
from tests.support.checkout import copy_checkout
from tests.support.store_process import StoreProcess

HOME = Path("/opt/ostraka")
UNIT = "/lib/systemd/system/ostraka.service"
FILES = (
    UNIT,
    "/usr/bin/ostraka",
    "/usr/lib/ostraka/control-services",
    "/usr/share/man/man1/ostraka.1.gz",
    "/usr/share/bash-completion/completions/ostraka",
    "/usr/share/zsh/vendor-completions/_ostraka",
    "/usr/share/fish/vendor_completions.d/ostraka.fish",
    f"{HOME}/share/ostraka/ops/docs/health.md",
    f"{HOME}/share/ostraka/helm/ostraka/Chart.yaml",
)
IMPORT_CLIENTS = """
import asyncpg, gateway.ldap.connection
from ops.keeper.notifications.brokers.clients import import_broker_client
for system in ('kafka', 'nats', 'amqp', 'redis', 'mqtt'): import_broker_client(system)
"""

pytestmark = [
    pytest.mark.soak,
    pytest.mark.timeout(900),
    pytest.mark.skipif(shutil.which("dpkg-deb") is None, reason="needs Debian"),
    pytest.mark.skipif(not namespaces.are_possible(), reason="needs root and iproute2"),
]


@pytest.fixture(scope="module")
def package(tmp_path_factory):
    """Build the package in a clone that has the leftovers of an earlier build."""
    folder = tmp_path_factory.mktemp("deb")
    clone = copy_checkout(folder / "clone")
    tag = f"{sysconfig.get_platform()}-{sys.implementation.cache_tag}"
    leftover = clone / f"build/lib.{tag}/ops/deleted_module.py"
    leftover.parent.mkdir(parents=True)
    leftover.touch()
    subprocess.run([clone / "ops/packaging/debian/build.sh", sys.executable, folder], check=True)
    shutil.rmtree(clone)
    (file,) = folder.glob("ostraka_*.deb")
    return file


class Service(StoreProcess):
    """The store of the installed unit, with the unit's user and options, and with a console."""

    def __init__(self, machine: PrivateMachine) -> None:
        unit = dict(re.findall(r"^(\w+)=(.*)$", machine.run("cat", UNIT), re.MULTILINE))
        program, command, directory, *options = shlex.split(unit["ExecStart"])
        assert (program, command) == (machine.run("readlink", "/usr/bin/ostraka").strip(), "serve")
        # The operator creates the directory and mounts the drives. systemd creates the log's.
        drives = re.findall(r"--drive (\S+)", unit["ExecStart"])
        for drive in drives:
            machine.run("mount", "--mkdir", "-t", "tmpfs", "tmpfs", drive)
        user, group, logs = unit["User"], unit["Group"], f"/var/log/{unit['LogsDirectory']}"
        machine.run(
            "install", "-d", "-o", user, "-g", group, "-m", "0700", directory, logs, *drives
        )
        setpriv = ("setpriv", f"--reuid={user}", f"--regid={group}", "--init-groups", "--nnp")
        super().__init__(
            Path(directory),
            (*options, "--console-port", "0"),
            launcher=(*machine.launcher, *setpriv),
            program=Path("/usr/bin/ostraka"),
        )
        self._machine = machine

    @property
    def credentials(self) -> tuple[str, str]:
        keys = json.loads(self._machine.path(self.directory / "credentials.json").read_text())
        return keys["access_key"], keys["secret_key"]


def test_the_installed_package_serves_and_its_removal_keeps_only_the_data(package, tmp_path):
    with private_machine(tmp_path) as machine:
        machine.run("dpkg", "--install", package)
        machine.run("ls", "--dereference", *FILES)
        assert "LGPL" in machine.run("grep", "^ldap3 ", "/usr/share/doc/ostraka/copyright")
        assert machine.run("stat", "--format=%U %a", "/var/lib/ostraka") == "ostraka 700\n"
        assert machine.run("find", "/etc/systemd", "-name", "ostraka*") == "", "a unit is enabled"
        assert machine.run("find", HOME, "-name", "deleted_module*") == ""
        # The service user cannot write bytecode, and would compile every module at each start.
        assert machine.run("find", HOME, "-path", "*/ops/cli/__pycache__/main.*.pyc") != ""

        service = Service(machine)
        check_imports(service.launcher, HOME)
        subprocess.run([*service.launcher, HOME / "bin/python", "-c", IMPORT_CLIENTS], check=True)
        check_serving(service)
        assert "PutObject pots small" in machine.run("cat", "/var/log/ostraka/access.log")
        assert machine.run("stat", "--format=%U", service.directory / "cluster.key") == "ostraka\n"

        machine.run("dpkg", "--install", package)  # runs the maintainer scripts of an upgrade
        version = package.name.split("_")[1]
        assert version in machine.run("ostraka", "--version")

        machine.run("dpkg", "--purge", "ostraka")
        assert [name for name in (HOME, *FILES) if os.path.lexists(machine.path(name))] == []
        machine.run("ls", service.directory / "cluster.key", "/var/lib/ostraka")
        machine.run("id", "ostraka")


def test_an_upgrade_is_refused_if_the_services_cannot_run_its_python(package, tmp_path):
    python = os.path.realpath(sys.executable)
    with private_machine(tmp_path) as machine:
        machine.run("dpkg", "--install", package)
        installed = machine.run("stat", "--format=%i", HOME / "bin/ostraka")
        only_for_root = shutil.copy(python, tmp_path / "python")
        os.chmod(only_for_root, 0o700)
        machine.run("mount", "--bind", only_for_root, python)

        command = [*machine.launcher, "dpkg", "--install", str(package)]
        done = subprocess.run(command, capture_output=True, text=True, check=False)

        assert done.returncode != 0
        assert f"needs {python}" in done.stderr
        assert machine.run("stat", "--format=%i", HOME / "bin/ostraka") == installed
        assert "install ok installed" in machine.run("dpkg", "--status", "ostraka")
