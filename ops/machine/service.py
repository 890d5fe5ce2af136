"""Makes the machine a service of systemd, so that it starts with the machine.

`ostraka up` does so when root runs it where systemd runs: it writes one unit and starts it. The processes belong to
the user `ostraka`, or to whoever owns the machine's folder already. Anywhere else the machine runs in the foreground.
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
from ops.machine.directory import MachineFolder, MachineSettings

NAME: Final = "ostraka-up"
USER: Final = "ostraka"
_UNITS: Final = Path("/etc/systemd/system")
_RUNS: Final = Path("/run/systemd/system")

_UNIT: Final = """\
# Written by `ostraka up`, which writes it anew.
[Unit]
Description=Ostraka, a machine of a cluster
After=network-online.target local-fs.target
Wants=network-online.target
RequiresMountsFor={folder}
# It keeps trying while the network has not given the machine its address yet.
StartLimitIntervalSec=0
# A machine that has left its cluster does not start any more.
ConditionPathExists=!{left}

[Service]
Type=notify
User={user}
ExecStart={program} up --foreground --dir {folder}{arguments}
ExecReload=/bin/kill -HUP $MAINPID
# Only the supervisor is told to stop: it ends its processes in order.
KillMode=mixed
# A process for which there was no memory is started again by the supervisor.
OOMPolicy=continue
TimeoutStartSec=infinity
TimeoutStopSec=200
Restart=on-failure
# SIGHUP can end the program while it loads, and systemd counts that as a clean exit.
RestartForceExitStatus=SIGHUP
RestartSec=2
# What was said wrongly does not become right by itself.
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


def is_possible() -> bool:
    """Whether systemd runs, and would do what we say."""
    return os.geteuid() == 0 and _RUNS.is_dir()


def own_program() -> str:
    """The `ostraka` that runs now. Raises ConfigError where the service's user could not run it."""
    program = Path(sys.argv[0]).absolute()
    for path in (Path(sys.executable).resolve(), program.resolve(), program):
        closed = [folder for folder in path.parents if not folder.stat().st_mode & 0o001]
        if closed:
            raise ConfigError(
                f"the service's user cannot enter {closed[-1]}, where this program is: install it elsewhere,"
                " such as in /opt/ostraka, or say --foreground"
            )
    return str(program)


def unit(
    folder: MachineFolder, settings: MachineSettings, program: str, arguments: Sequence[str] = ()
) -> str:
    """The unit's text. Raises ConfigError for paths that systemd would read as something else."""
    optional = [*settings.drives, *(str(log.parent) for log in _logs(settings))]
    for path in (program, str(folder.path), *optional):
        if set(path) & set(" \t\n\"'\\%$"):
            raise ConfigError(
                f"a service cannot use the path {path!r}: rename it, or say --foreground"
            )
    return _UNIT.format(
        user=_user_of(folder),
        program=program,
        arguments="".join(f" {argument}" for argument in arguments),
        folder=folder.path,
        left=folder.left_mark,
        optional=" ".join(f"-{path}" for path in optional),
    )


def _user_of(folder: MachineFolder) -> str:
    """Of the one who had the folder before, such as a store's; else the usual one."""
    with contextlib.suppress(OSError, KeyError):
        if owner := folder.path.stat().st_uid:
            return pwd.getpwuid(owner).pw_name
    return USER


def _logs(settings: MachineSettings) -> list[Path]:
    """The files that gateways append to."""
    given = (settings.s3.access_log, settings.s3.audit_log)
    return [Path(log) for log in given if log not in ("", "-") and not is_webhook(log)]


def start_service(folder: MachineFolder, settings: MachineSettings, text: str) -> None:
    """Give the user what it needs, write the unit and start it, or start it again. Raises ConfigError."""
    name = _user_of(folder)
    try:
        user = pwd.getpwnam(name)
    except KeyError:
        home = ("--home-dir", str(folder.path), "--shell", "/usr/sbin/nologin")
        _run("useradd", "--system", "--user-group", *home, name)
        user = pwd.getpwnam(name)
    for path in (str(folder.path), *settings.drives):
        _give(path, user.pw_uid, user.pw_gid)
    for log in _logs(settings):
        os.chown(log, user.pw_uid, user.pw_gid)
    _demand_readable(settings.s3, user)
    (_UNITS / f"{NAME}.service").write_text(text)
    _run("systemctl", "daemon-reload")
    _run("systemctl", "enable", "--quiet", NAME)
    _run("systemctl", "restart", NAME)


def _demand_readable(s3: S3Options, user: pwd.struct_passwd) -> None:
    """Root reads everything; the service does not. Raises ConfigError."""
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
                f"the service's user {user.pw_name} cannot read {file}: `chown` or `chmod` it, and the folders above"
            )


def _give(folder: str, user: int, group: int) -> None:
    """What root owns there, to the user; what another user owns is left to it."""
    for path, folders, files in os.walk(folder):
        if "lost+found" in folders:
            folders.remove("lost+found")
        for name in (path, *(os.path.join(path, name) for name in (*folders, *files))):
            if os.lstat(name).st_uid == 0:
                os.lchown(name, user, group)


def _run(*words: str) -> None:
    try:
        subprocess.run(words, check=True, capture_output=True, text=True)
    except subprocess.CalledProcessError as error:
        raise ConfigError(f"{' '.join(words)} failed: {error.stderr.strip()}") from error
    except OSError as error:
        raise ConfigError(f"{words[0]} cannot be run: {error.strerror}") from error
