"""The Debian package restarts its services after an upgrade and stops them before a removal.

The scripts run with their absolute paths moved into a temporary directory, and with a fake systemctl.
"""

import os
import re
import subprocess
from pathlib import Path

import pytest

SCRIPTS = Path(__file__).parents[3] / "ops" / "packaging" / "debian"
SYSTEMCTL = """
case "$*" in
list-units*) printf '%s.service loaded active running x\\n' ostraka ostraka-up ostraka-other ;;
*ExecStart*ostraka.service) echo "{ path=$ROOT/opt/ostraka/bin/ostraka ; argv[]=ostraka serve }" ;;
*ExecStart*ostraka-up.service) echo "{ path=$ROOT/usr/bin/ostraka ; argv[]=ostraka up }" ;;
*ExecStart*) echo "{ path=/home/ann/bin/ostraka ; argv[]=ostraka serve }" ;;
*TriggeredBy*ostraka.service) echo ostraka.socket ;;
show*|daemon-reload) ;;
*) echo "$*" ;;
esac
"""


def write_program(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    path.chmod(0o755)


@pytest.fixture
def root(tmp_path):
    for script in SCRIPTS.iterdir():
        text = re.sub(r"(?<= )/(opt|run|usr|var)/", rf"{tmp_path}/\1/", script.read_text())
        write_program(tmp_path / "usr/lib/ostraka" / script.name, text)
    for name in ("getent", "useradd", "install"):
        write_program(tmp_path / "usr/bin" / name, "#!/bin/sh\n")
    write_program(tmp_path / "usr/bin/systemctl", f"#!/bin/sh{SYSTEMCTL}")
    write_program(tmp_path / "opt/ostraka/bin/ostraka", "")
    (tmp_path / "usr/bin/ostraka").symlink_to(tmp_path / "opt/ostraka/bin/ostraka")
    (tmp_path / "run/systemd/system").mkdir(parents=True)
    return tmp_path


def run(root, script, *arguments):
    """Run a maintainer script as dpkg does. Return the systemctl commands that change a service."""
    environment = {"PATH": f"{root}/usr/bin:{os.environ['PATH']}", "ROOT": str(root)}
    command = [root / "usr/lib/ostraka" / script, *arguments]
    return subprocess.check_output(command, env=environment, text=True).splitlines()


def test_an_upgrade_restarts_the_services_of_the_package(root):
    assert run(root, "postinst", "configure", "0.1.0") == [
        "--no-block try-restart ostraka.service",
        "--no-block try-restart ostraka-up.service",
    ]
    assert run(root, "prerm", "upgrade", "0.2.0") == []


def test_a_removal_stops_the_services_of_the_package_and_their_sockets(root):
    assert run(root, "prerm", "remove") == [
        "stop ostraka.socket ostraka.service",
        "stop ostraka-up.service",
    ]


def test_a_first_installation_starts_nothing(root):
    assert run(root, "postinst", "configure", "") == []


@pytest.mark.parametrize("reason", ["policy", "no systemd"])
def test_services_are_left_alone(root, reason):
    if reason == "policy":
        write_program(root / "usr/sbin/policy-rc.d", "#!/bin/sh\nexit 101\n")
    else:
        (root / "run/systemd/system").rmdir()
    assert run(root, "postinst", "configure", "0.1.0") == []
    assert run(root, "prerm", "remove") == []
