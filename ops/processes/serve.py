"""`ostraka serve DIR`: starts a store on one machine and prints how to reach it."""

import contextlib
import os
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import msgspec

from ops.config.credentials import Credentials
from ops.config.errors import ConfigError
from ops.config.gateway import GatewayConfig
from ops.config.keep_times import DEFAULT_HISTORY_SUGGESTION
from ops.config.process_settings import ProcessSettings, drive_entries, process_settings
from ops.config.serve import ServeConfig, choose_scheme
from ops.processes.output import print_error, print_status
from ops.processes.roles import build_child_for_role
from ops.processes.sockets import ListeningPorts
from ops.processes.supervisor import (
    ChildProcessSpec,
    StartFailed,
    StartInterrupted,
    Supervisor,
)
from ops.processes.systemd import READY, STOPPING, notify
from ops.store.directory import (
    StoreDirectory,
    StoreDirectoryError,
    load_directory,
    open_directory,
    write_durably,
    write_marker,
    write_or_delete_drive_secrets,
)
from ops.store.root_credentials import (
    mark_credentials_printed,
    read_current_root_key,
    root_credentials,
)
from ops.store.running_store import RunningStoreUrls, write_ports
from placement.key_chain import includes_key
from placement.runtime.clock import SystemRandomness
from placement.runtime.paths import path_exists
from placement.schemes import Scheme


def run_store(
    config: ServeConfig,
    given_credentials: Credentials | None,
    on_ready: Callable[[str, str], None] = lambda *_: None,
    *,
    interrupted_status: int = 1,
) -> int:
    """Run the store in the foreground until SIGINT or SIGTERM, and return the exit status.

    `on_ready` is called with the URLs of the S3 port and the admin port. `interrupted_status` is
    the exit status if the signal arrives before that.
    """
    randomness = SystemRandomness()
    ports: ListeningPorts

    def check_scheme_and_listen(drive_count: int) -> None:
        nonlocal ports
        choose_scheme(config.scheme, drive_count)
        ports = ListeningPorts(config.gateway, config.console_port, dual_stack=config.is_dual_stack)

    try:
        directory = open_directory(
            config.directory.absolute(),
            config.drives,
            randomness,
            check_scheme_and_listen,
            config.cluster_key,
        )
        scheme = choose_scheme(config.scheme, len(directory.drives))
        credentials, fresh = root_credentials(directory, given_credentials, randomness)
    except (StoreDirectoryError, ConfigError) as error:
        print_error(str(error))
        return 1
    except OSError as error:
        print_error(f"{error.filename or config.directory} cannot be used: {error.strerror}")
        return 1
    port, admin_port = ports.s3[0].getsockname()[1], ports.admin.getsockname()[1]
    settings = _storage_settings(config, directory, credentials)
    children = _build_store_children(directory, settings, ports)
    if ports.console:
        children.append(
            _console_child(config, settings, ports.console[0].fileno(), port, admin_port)
        )
    supervisor = Supervisor(children, print_error)
    try:
        _write_marker_before_start(directory)
        supervisor.start()
        _record_running_store(config, directory, settings, port, admin_port)
    except StartFailed as error:
        supervisor.stop()
        print_error(str(error))
        return interrupted_status if isinstance(error, StartInterrupted) else 1
    except OSError as error:
        supervisor.stop()
        print_error(f"{error.filename or directory.path} cannot be used: {error.strerror}")
        return 1
    _print_drive_changes(directory, scheme)
    if directory.is_new and config.gateway.default_keep_seconds is None:
        print_status(DEFAULT_HISTORY_SUGGESTION)
    print_website_url(config.gateway, ports)
    if ports.console:
        print_status(
            f"console {config.gateway.local_client_url(ports.console[0].getsockname()[1])}"
        )
    credentials_file = (
        None if given_credentials is not None else directory.path / "credentials.json"
    )
    if current_key := read_current_root_key(directory.run):
        credentials = replace(credentials, access_key=current_key)
    _print_welcome(config, port, admin_port, credentials, credentials_file, fresh=fresh)
    if fresh:
        with contextlib.suppress(OSError):
            mark_credentials_printed(directory)
    notify(READY)
    on_ready(config.gateway.local_client_url(port), config.gateway.local_client_url(admin_port))
    supervisor.run()
    print_status("stopping")
    notify(STOPPING)
    ports.stop_accepting()
    supervisor.stop()
    return 0


def _write_marker_before_start(directory: StoreDirectory) -> None:
    """Write ostraka.json before any data, so that the cluster ID survives a failed first start."""
    # If DIR was lost, wait until the metadata has confirmed that the list of drives is complete.
    if not directory.has_marker and not directory.removed:
        write_marker(directory)
        if not directory.is_new:
            print_status(f"{directory.path}/ostraka.json was recreated from the drives")
    elif directory.is_path_assumed:
        # If too many drives are missing, the error tells the operator to run `drive out` with
        # these paths.
        recorded = load_directory(directory.path, directory.cluster_key)
        moved = {drive.slot: drive for drive in directory.moved}
        drives = tuple(moved.get(drive.slot, drive) for drive in recorded.drives)
        write_marker(replace(recorded, drives=drives))


def _record_running_store(
    config: ServeConfig,
    directory: StoreDirectory,
    settings: ProcessSettings,
    port: int,
    admin_port: int,
) -> None:
    """Record the drives and URLs of a store that has started, and update the copies of its key."""
    key_file = directory.path / "cluster.key"
    if not path_exists(key_file) or not includes_key(key_file.read_bytes(), directory.cluster_key):
        write_durably(key_file, directory.cluster_key)  # the metadata has confirmed the given key
    write_marker(directory)  # records added drives, now that they are in use
    for drive in write_or_delete_drive_secrets(directory, wanted=config.key_on_drives):
        print_error(
            f"cannot {'store' if config.key_on_drives else 'delete'} the copy of the cluster "
            f"key on drive {drive}. Check that the drive is writable"
        )
    write_ports(
        directory.run,
        RunningStoreUrls(
            s3_url=config.gateway.local_client_url(port),
            admin_url=config.gateway.local_client_url(admin_port),
            region=config.gateway.region,
            tls_cert=settings.tls_cert,
        ),
    )


def _print_drive_changes(directory: StoreDirectory, scheme: Scheme) -> None:
    """Report a new store, and the drives that have moved or are skipped."""
    if directory.is_new:
        print_status(
            f"new store in {directory.path}: {len(directory.drives)} drives, scheme {scheme}"
        )
        if scheme.m == 0:
            print_status("warning: a single drive has no redundancy. If it fails, all data is lost")
    for moved_drive in directory.moved:
        print_status(f"drive {moved_drive.slot + 1} is now at {moved_drive.path}")
    for path in directory.skipped_paths:
        print_status(
            f"{path} was removed from this store and is not used. Omit its --drive option. To use "
            f"a new drive there, run: ostraka admin drive add {path}"
        )


def print_website_url(config: GatewayConfig, ports: ListeningPorts) -> None:
    if ports.websites:
        print_status(f"websites {config.local_client_url(ports.websites[0].getsockname()[1])}")


def _storage_settings(
    config: ServeConfig, directory: StoreDirectory, credentials: Credentials
) -> ProcessSettings:
    """Return the storage process's settings, from which those of the other roles are derived."""
    return msgspec.structs.replace(
        process_settings(config.gateway, "storage", directory.cluster_key),
        directory=str(directory.path),
        run=_short_socket_directory(directory),
        cluster_id=directory.cluster_id,
        is_new=directory.is_new,
        has_small_reserve=config.has_small_reserve,
        is_sandbox=config.is_sandbox,
        drives=drive_entries(directory.drives),
        scheme=(config.scheme.k, config.scheme.m) if config.scheme else None,
        less_redundancy=config.less_redundancy,
        minio_compatibility=config.minio_compatibility,
        initial_buckets=config.initial_buckets,
        root_access_key=credentials.access_key,
        root_secret_key=str(credentials.secret_key),
    )


def _build_store_children(
    directory: StoreDirectory, storage: ProcessSettings, ports: ListeningPorts
) -> list[ChildProcessSpec]:
    admin = ports.admin.fileno()
    keeper = msgspec.structs.replace(storage, role="keeper", admin_fd=admin)
    # The storage process applies --scheme to a new store, and the keeper to an existing one.
    if directory.is_uninitialized:
        keeper = msgspec.structs.replace(keeper, scheme=None)
    else:
        storage = msgspec.structs.replace(storage, scheme=None)
    # Every process inherits the lock, so DIR stays locked until the last one has exited.
    lock = directory.lock
    return [
        build_child_for_role("storage", storage, (lock,)),
        *ports.worker_children(storage, lock),
        build_child_for_role("keeper", keeper, (lock, admin)),
    ]


def _console_child(
    config: ServeConfig, storage: ProcessSettings, listener: int, port: int, admin_port: int
) -> ChildProcessSpec:
    """Return the console process, which reaches the store only through its S3 and admin ports."""
    settings = msgspec.structs.replace(
        storage,
        role="console",
        console_fd=listener,
        endpoint=config.gateway.local_client_url(port),
        admin_url=config.gateway.local_client_url(admin_port),
        public_endpoint=config.public_endpoint,
        sign_in=config.sign_in,
        root_access_key="",
        root_secret_key="",
    )
    return build_child_for_role("console", settings, (listener,))


def _short_socket_directory(directory: StoreDirectory) -> str:
    # A Unix socket's path is limited to 107 bytes, so a long DIR is reached through /proc.
    path = str(directory.run)
    if len(os.fsencode(path)) <= 80:
        return path
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    return f"/proc/{os.getpid()}/fd/{descriptor}"


def _print_welcome(
    config: ServeConfig,
    port: int,
    admin_port: int,
    credentials: Credentials,
    credentials_file: Path | None,
    *,
    fresh: bool,
) -> None:
    url = config.gateway.local_client_url(port)
    if fresh:
        print_status(f"root credentials, shown once (kept in {credentials_file}):")
        print_status(f"  access key  {credentials.access_key}")
        print_status(f"  secret key  {credentials.secret_key!s}")
    print_status(f"ready {url}")
    print_status(f"admin {config.gateway.local_client_url(admin_port)} (health, metrics)")
    if config.console_port is None:
        print_status("no web console (--console-port 9002 opens one)")
    hint = "" if credentials_file is None else f" (the secret key is in {credentials_file})"
    print_status(f"use it with the aws CLI{hint}:")
    print_status(f"  export AWS_ACCESS_KEY_ID={credentials.access_key} AWS_SECRET_ACCESS_KEY=…")
    print_status(f"  export AWS_DEFAULT_REGION={config.gateway.region} AWS_ENDPOINT_URL={url}")
    print_status("  aws s3 mb s3://my-bucket")
