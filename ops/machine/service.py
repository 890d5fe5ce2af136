"""Installs `ostraka up` as a systemd service, so that it starts at boot.

This happens when root runs `up` on a machine with systemd. Otherwise `up` runs in the foreground.
The service runs as the owner of the machine's directory, or as the user `ostraka` if root owns it.
"""

import contextlib
import os
import pwd
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from ops.config.errors import ConfigError
from ops.config.gateway import is_webhook
from ops.config.port_options import S3Options
from ops.machine.directory import MachineDirectory, MachineSettings
from placement.runtime.paths import is_directory

NAME: Final = "ostraka-up"
USER: Final = "ostraka"
_UNIT_DIRECTORY: Final = Path("/etc/systemd/system")
_SYSTEMD_RUNTIME: Final = Path("/run/systemd/system")

_UNIT_TEMPLATE: Final = """\
# Written by `ostraka up`, which overwrites any changes.
[Unit]
Description=Ostraka, a machine of a cluster
After=network-online.target local-fs.target
Wants=network-online.target
RequiresMountsFor={folder}
# Keep retrying until the network has assigned the machine's address.
StartLimitIntervalSec=0
# A machine that has left its cluster does not start again.
ConditionPathExists=!{left}

[Service]
Type=notify
User={user}
ExecStart={program} up --foreground --dir {folder}{arguments}
ExecReload=/bin/kill -HUP $MAINPID
# Send SIGTERM only to the supervisor, which stops its children in order.
KillMode=mixed
# The supervisor restarts a child that the OOM killer ends.
OOMPolicy=continue
TimeoutStartSec=infinity
TimeoutStopSec=200
Restart=on-failure
# SIGHUP can end the program while it loads, and systemd counts that as a clean exit.
RestartForceExitStatus=SIGHUP
RestartSec=2
# Status 2 means invalid options, which a restart does not fix.
RestartPreventExitStatus=2
LimitNOFILE=65536
LogsDirectory=ostraka
# "-": a path that is missing, as on a dead disk, must not keep the service from starting.
ReadWritePaths={folder} {optional}
NoNewPrivileges=yes
PrivateTmp=yes
ProtectSystem=strict
ProtectKernelTunables=yes
ProtectControlGroups=yes
RestrictSUIDSGID=yes

[Install]
WantedBy=multi-user.target
"""


def can_install() -> bool:
    """Return whether this process can install a service, which needs root and a running systemd."""
    return os.geteuid() == 0 and is_directory(_SYSTEMD_RUNTIME)


def find_own_program() -> str:
    """Return the path of the running `ostraka` program, if the service's user can reach it."""
    program = Path(sys.argv[0]).absolute()
    # A version manager may link to a public Python from a private directory.
    pythons = (Path(sys.executable).resolve(), Path(sys.base_prefix, "bin"))
    for path in (*pythons, program.resolve(), program):
        closed = [directory for directory in path.parents if not directory.stat().st_mode & 0o001]
        if closed:
            raise ConfigError(
                f"the service's user cannot enter {closed[-1]}, where this program or its Python is installed. "
                "Install it elsewhere, such as in /opt/ostraka, or use --foreground"
            )
    return str(program)


def render_unit(
    directory: MachineDirectory,
    settings: MachineSettings,
    program: str,
    arguments: Sequence[str] = (),
) -> str:
    """Return the systemd unit's text. Raises ConfigError for paths with special characters."""
    optional = [*settings.drives, *(str(log.parent) for log in _log_files(settings))]
    for path in (program, str(directory.path), *optional):
        if set(path) & set(" \t\n\"'\\%$"):
            raise ConfigError(
                f"a systemd service cannot use the path {path!r}, which has special characters. "
                "Rename it, or use --foreground"
            )
    return _UNIT_TEMPLATE.format(
        user=_service_user(directory),
        program=program,
        arguments="".join(f" {argument}" for argument in arguments),
        folder=directory.path,
        left=directory.left_mark,
        optional=" ".join(f"-{path}" for path in optional),
    )


def _service_user(directory: MachineDirectory) -> str:
    """Return the name of the service's user: the directory's owner, or `USER` if that is root."""
    with contextlib.suppress(OSError, KeyError):
        if owner := directory.path.stat().st_uid:
            return pwd.getpwuid(owner).pw_name
    return USER


def _log_files(settings: MachineSettings) -> list[Path]:
    """Return the paths of the access log and the audit log, if they are written to files."""
    given = (settings.s3.access_log, settings.s3.audit_log)
    return [Path(log) for log in given if log not in ("", "-") and not is_webhook(log)]


def start_service(directory: MachineDirectory, settings: MachineSettings, text: str) -> None:
    """Create the service's user, give it the files, install the unit and (re)start it."""
    name = _service_user(directory)
    try:
        user = pwd.getpwnam(name)
    except KeyError:
        home = ("--home-dir", str(directory.path), "--shell", "/usr/sbin/nologin")
        _run_command("useradd", "--system", "--user-group", *home, name)
        user = pwd.getpwnam(name)
    for path in (str(directory.path), *settings.drives):
        _chown_root_files(path, user.pw_uid, user.pw_gid)
    for log in _log_files(settings):
        os.chown(log, user.pw_uid, user.pw_gid)
    _require_readable(settings.s3, user)
    (_UNIT_DIRECTORY / f"{NAME}.service").write_text(text)
    _run_command("systemctl", "daemon-reload")
    _run_command("systemctl", "enable", "--quiet", NAME)
    _run_command("systemctl", "restart", NAME)


def _require_readable(s3: S3Options, user: pwd.struct_passwd) -> None:
    """Raise ConfigError unless the service's user can read every file that the options name."""
    for file in (s3.tls_cert, s3.tls_key, s3.vault, s3.audit_authorization_file):
        if file is None:
            continue
        test = subprocess.run(
            ["test", "-r", str(file)],
            user=user.pw_uid,
            group=user.pw_gid,
            extra_groups=os.getgrouplist(user.pw_name, user.pw_gid),
            check=False,
        )
        if test.returncode:
            raise ConfigError(
                f"the service's user {user.pw_name} cannot read {file}. Change the owner or mode "
                "of the file and its parent directories"
            )


def _chown_root_files(directory: str, user: int, group: int) -> None:
    for path, subdirectories, files in os.walk(directory):
        if "lost+found" in subdirectories:
            subdirectories.remove("lost+found")
        for name in (path, *(os.path.join(path, name) for name in (*subdirectories, *files))):
            if os.lstat(name).st_uid == 0:
                os.lchown(name, user, group)


def _run_command(*argv: str) -> None:
    try:
        subprocess.run(argv, check=True, capture_output=True, text=True)
    except subprocess.CalledProcessError as error:
        raise ConfigError(f"{' '.join(argv)} failed: {error.stderr.strip()}") from error
    except OSError as error:
        raise ConfigError(f"{argv[0]} cannot be run: {error.strerror}") from error
