"""The commands `ostraka up`, `ostraka invite`, `ostraka leave` and `ostraka root-keys`."""

import contextlib
import json
import os
import signal
import sys
import time
from pathlib import Path
from typing import Annotated

import msgspec
import typer

from ops.cli.option_groups import with_option_groups
from ops.config.credentials import credentials_for_store
from ops.config.database import DatabaseOptions
from ops.config.environment import DIRECTORY, ROOT_SECRET_KEY
from ops.config.errors import ConfigError
from ops.config.log_options import LogOptions
from ops.config.port_options import S3Options
from ops.errors import OperationFailed, convert_errors
from ops.machine.directory import DIRECTORY_DEFAULT, MachineDirectory, MachineSettings
from ops.machine.options import (
    MachineOptions,
    SettingChanges,
    StartOptions,
    explicit_s3_options,
)
from ops.machine.start import StartPlan, plan_start
from ops.processes.output import configure_logging, print_error, print_status
from placement.runtime.user_files import read_secret_line
from placement.runtime.user_text import TextError

MACHINES_DEFAULT = 3
READY_TIMEOUT_SECONDS = 60.0
Dir = Annotated[
    Path,
    typer.Option(
        "--dir",
        envvar=DIRECTORY,
        help="Directory for the machine's settings, keys and metadata, preferably on a separate "
        "disk.",
    ),
]


@with_option_groups
def up(
    context: typer.Context,
    how: StartOptions,
    machine: MachineOptions,
    database: DatabaseOptions,
    s3: S3Options,
    logs: LogOptions,
    drive: Annotated[
        list[str] | None,
        typer.Option(metavar="PATH", help="Mount point of a drive. Repeat for each drive."),
    ] = None,
    directory: Dir = DIRECTORY_DEFAULT,
) -> None:
    """Run this machine as part of a cluster.

    If root runs the command and systemd is available, it installs a service. Otherwise it runs in
    the foreground. Without options, it restarts with the stored settings. If --dir is the directory
    of an `ostraka serve` store, that store becomes the first machine of a cluster.
    """
    # Log rotation may send SIGHUP during set-up, before the supervisor installs its handler.
    signal.signal(signal.SIGHUP, signal.SIG_IGN)

    from ops.machine import service
    from ops.machine.etcd.program import find_etcd
    from ops.machine.file_repair import repair_files
    from ops.machine.preflight import check_new_machine, check_restart
    from ops.machine.tokens import TokenRejected
    from ops.processes.forks import set_process_title
    from ops.processes.node.process import expand_drive_paths

    configure_logging(logs, "up")
    if how.join is not None:
        set_process_title("ostraka up")  # hides the token from process lists
    try:
        repair_files(MachineDirectory(directory), print_error)
        changes = SettingChanges(
            machine,
            expand_drive_paths(drive) if drive else (),
            explicit_s3_options(context, s3),
            database,
        )
        start = plan_start(MachineDirectory(directory), how, changes)
        if start.known is None:
            check_new_machine(start)
        else:
            check_restart(start, start.known)
        program = find_etcd(
            how.etcd_program or start.settings.etcd_program,
            accept_faulty=how.accept_faulty_etcd or start.known is not None,
        )
        start = start.with_etcd(program)
        if not how.foreground and service.can_install():
            _start_machine_service(start, logs)
        else:
            _run_machine_in_foreground(start)
    except (TokenRejected, ValueError) as error:
        raise ConfigError(str(error)) from None
    except OSError as error:
        raise OperationFailed(str(error)) from None


def _run_machine_in_foreground(start: StartPlan) -> None:
    """Set the machine up if it is new, and run it in the foreground."""
    from ops.machine.children import Machine
    from ops.processes.systemd import READY, notify
    from ops.store.file_owner import switch_to_directory_owner

    switch_to_directory_owner(start.directory.path)
    start.directory.create()
    lock = start.directory.lock()
    try:
        settings = _prepare_machine(start)
        notify(READY)
        Machine(start.directory, settings).run()
    finally:
        os.close(lock)


def _start_machine_service(start: StartPlan, logs: LogOptions) -> None:
    """Set the machine up if it is new, and start its service."""
    from ops.machine import service

    machine_directory, settings = start.directory, start.settings
    text = service.render_unit(
        machine_directory, settings, service.find_own_program(), logs.to_argv()
    )
    machine_directory.create()
    if start.known is None or start.options.alone:
        lock = machine_directory.lock()  # otherwise the running service holds the lock
        try:
            settings = _prepare_machine(start)
        finally:
            os.close(lock)
    else:
        _update_machine_settings(start)
    service.start_service(machine_directory, settings, text)
    print_status(
        f"started the service {service.NAME}. To follow its log, run: journalctl -fu {service.NAME}"
    )
    if settings.machines <= 1:
        with contextlib.suppress(KeyboardInterrupt):
            _wait_for_gateway(settings)


def _wait_for_gateway(settings: MachineSettings) -> None:
    """Wait up to `READY_TIMEOUT_SECONDS` for the gateway, so that the store is usable afterwards."""
    import asyncio

    from ops.machine.agent import find_ready_url
    from placement.runtime.clock import SystemClock

    clock = SystemClock()
    end = clock.monotonic() + READY_TIMEOUT_SECONDS
    print_status(
        "waiting until the cluster is ready. If you interrupt this command, the service keeps "
        "running"
    )
    while not (url := asyncio.run(find_ready_url(settings))):
        if clock.monotonic() > end:
            print_status("the service is still waiting for other machines")
            return
        time.sleep(0.5)
    print_status(f"ready {url}")


def _prepare_machine(start: StartPlan) -> MachineSettings:
    """Prepare the machine's directory for its processes, and return its settings."""
    from ops.machine.agent import renew_certificate
    from ops.machine.conversion import convert_store
    from ops.machine.etcd.admission import revoke_unused_admission
    from ops.machine.moving import prepare_address_change
    from ops.machine.restoring import force_single_member_cluster, restore_machine
    from ops.machine.set_up import create_cluster, detect_own_address, join_cluster
    from ops.machine.tokens import JoinToken
    from placement.runtime.clock import SystemClock

    machine_directory, settings = start.directory, start.settings
    if start.known is not None:
        _update_machine_settings(start)
        if os.environ.get(ROOT_SECRET_KEY):
            print_status(
                f"{ROOT_SECRET_KEY} applies only to a new cluster. To change root's keys, run "
                "`ostraka admin secrets rotate-root-keys`"
            )
        if settings.former_addresses:
            prepare_address_change(machine_directory, settings)
        if start.options.alone or machine_directory.state().goes_on_alone:
            force_single_member_cluster(machine_directory, settings, print_status)
        revoke_unused_admission(machine_directory)
        renew_certificate(machine_directory, settings, SystemClock().now_ns())
        _print_machine(machine_directory, settings)
        return settings
    if start.converts_store:
        settings = convert_store(machine_directory, settings, print_status)
        _print_machine(machine_directory, settings)
        _print_join_commands(machine_directory, settings)
    elif start.options.restore is not None:
        settings = restore_machine(machine_directory, settings, start.options.restore, print_status)
        _print_machine(machine_directory, settings)
        _print_join_commands(machine_directory, settings)
    elif (join := start.options.join) is not None:
        token = JoinToken.parse(_read_token(join))
        settings = join_cluster(machine_directory, settings, token, print_status)
        _print_machine(machine_directory, settings)
        print_status("`ostraka root-keys` prints root's keys")
    else:
        settings = msgspec.structs.replace(
            settings,
            address=settings.address or detect_own_address(),
            machines=settings.machines or MACHINES_DEFAULT,
        )
        create_cluster(machine_directory, settings, credentials_for_store(os.environ))
        _print_machine(machine_directory, settings)
        _show_keys(machine_directory)
        _print_join_commands(machine_directory, settings)
    return settings


def _update_machine_settings(start: StartPlan) -> None:
    """Store the new settings and etcd addresses of a machine that is already set up."""
    from ops.machine.moving import parse_peers
    from ops.machine.set_up import refresh_etcd_members

    if start.options.peer:
        start.directory.add_endpoints(parse_peers(start.settings, start.options.peer))
    if start.settings != start.known:
        start.directory.write_settings(start.settings)
    if start.options.join is not None:
        refresh_etcd_members(
            start.directory, start.settings, _read_token(start.options.join), print_status
        )


def _read_token(join: str) -> str:
    try:
        return read_secret_line(sys.stdin.buffer) if join == "-" else join
    except TextError as error:
        raise ConfigError(f"the token cannot be read from standard input: {error}") from None


def _print_machine(machine_directory: MachineDirectory, settings: MachineSettings) -> None:
    print_status(
        f"machine {settings.name} at {settings.address}, with its settings and keys in "
        f"{machine_directory.path}"
    )


def _show_keys(machine_directory: MachineDirectory) -> None:
    """Print root's keys on a terminal. Other output may be logged, so it gets only the path."""
    if not sys.stdout.isatty():
        print_status(f"root's keys are in {machine_directory.credentials}")
        return
    keys = msgspec.json.decode(machine_directory.credentials.read_bytes())
    print_status(
        f"root's access key  {keys['access_key']}\nroot's secret key  {keys['secret_key']}"
    )


def _print_join_commands(machine_directory: MachineDirectory, settings: MachineSettings) -> None:
    """Print a join command per expected machine, but only on a terminal: tokens are secret."""
    from ops.machine.set_up import new_token

    if settings.machines <= 1 or not sys.stdout.isatty():
        print_status("to add a machine, run `ostraka invite`")
        return
    print_status("on each of the other machines run one of these lines, within an hour:")
    for _ in range(settings.machines - 1):
        print_status(f"  ostraka up --join {new_token(machine_directory, settings)} --drive …")


def _load_machine(
    directory: Path, *, may_have_left: bool = False
) -> tuple[MachineDirectory, MachineSettings]:
    """Load the settings that `ostraka up` stored in a directory. Raises ConfigError."""
    from ops.store.file_owner import switch_to_directory_owner

    with convert_errors(OSError, to=ConfigError):
        switch_to_directory_owner(directory)
        machine_directory = MachineDirectory(directory)
        settings = machine_directory.settings()
        if settings is None or (machine_directory.has_left() and not may_have_left):
            raise ConfigError(
                f"{directory} holds no machine of a cluster. Set --dir to the directory that "
                "`ostraka up` uses"
            )
    return machine_directory, settings


def invite(
    directory: Dir = DIRECTORY_DEFAULT,
    list_only: Annotated[
        bool, typer.Option("--list", help="List the valid tokens that this machine has issued.")
    ] = False,
    revoke: Annotated[
        str | None,
        typer.Option(
            metavar="ID",
            help="Revoke a token of this machine. Give its ID, the token itself, or `all`.",
        ),
    ] = None,
) -> None:
    """Print a command with which one more machine can join the cluster within an hour."""
    from ops.cli.admin.output import time_text
    from ops.machine.set_up import new_token
    from ops.machine.tokens import TokenRejected, list_tokens, revoke_tokens
    from placement.runtime.clock import SystemClock

    machine_directory, settings = _load_machine(directory)
    with convert_errors(OSError, TokenRejected, to=OperationFailed):
        if revoke is not None:
            count = revoke_tokens(
                machine_directory.invitations, None if revoke == "all" else revoke
            )
            if not count and revoke != "all":
                raise OperationFailed(
                    f"{settings.name} has no such token. Run this command on the machine that issued it"
                )
            print_status(f"tokens revoked on {settings.name}: {count}")
        elif list_only:
            tokens = list_tokens(machine_directory.invitations, SystemClock().now_ns())
            for token in tokens:
                use = f"used by {token.machine}" if token.machine else "unused"
                print_status(f"{token.id}  valid until {time_text(token.until_ns // 10**6)}  {use}")
            if not tokens:
                print_status(f"{settings.name} has no valid tokens")
        else:
            print_status(f"ostraka up --join {new_token(machine_directory, settings)} --drive …")


def root_keys(directory: Dir = DIRECTORY_DEFAULT) -> None:
    """Print root's access key and secret key as JSON. Works on every machine of a running cluster."""
    from ops.cli.admin.cluster_gateway import read_root_credentials

    _load_machine(directory)
    with convert_errors(ConfigError, to=OperationFailed):
        root = read_root_credentials(directory)
    print_status(json.dumps({"access_key": root.access_key, "secret_key": str(root.secret_key)}))


def leave(directory: Dir = DIRECTORY_DEFAULT) -> None:
    """Move all data off this machine, remove it from its cluster and erase its keys. Safe to run again."""
    import asyncio

    from ops.machine.leaving import leave_cluster
    from placement.errors import PlacementError

    machine_directory, settings = _load_machine(
        directory, may_have_left=True
    )  # the last step may be unfinished
    with convert_errors(ConfigError, PlacementError, to=OperationFailed):
        asyncio.run(leave_cluster(machine_directory, settings, print_status))
