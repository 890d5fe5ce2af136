"""Checks a machine's drives, ports and address before `ostraka up` changes anything."""

import errno
import re
import socket
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from ops.config.cluster_ports import PORTS
from ops.config.errors import ConfigError, build_listen_error
from ops.config.mistyped_paths import describe_minio_conflict, find_missing_mount
from ops.errors import convert_errors
from ops.machine.commands import etcd_host
from ops.machine.directory import MachineDirectory, MachineSettings
from ops.machine.moving import (
    find_unassigned_listen_address,
    require_not_cloned,
    require_own_address,
    require_quorum,
)
from ops.machine.start import StartPlan
from ops.machine.tokens import JoinToken
from ops.processes.sockets import listening_socket
from ops.store.directory import StoreDirectoryError, contains_formatted_drive
from placement.metastore.etcd import write_limit_bytes

_ETCD_PREALLOCATED_BYTES: Final = 16 << 20
_MACHINE_NAME_PATTERN: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")


def check_new_machine(start: StartPlan) -> None:
    """Validate the token, name, address, drives and ports of a new machine."""
    options, settings = start.options, start.settings
    if options.join not in (None, "-"):
        JoinToken.parse(options.join)
    _require_valid_name(settings.name)
    if settings.address:
        _require_resolvable(settings.address)
    if (point := find_missing_mount(start.directory.etcd_data)) is not None:
        raise ConfigError(f"nothing is mounted at {point}. Run `mount {point}` first")
    if not start.converts_store:
        if conflict := describe_minio_conflict(start.directory.path):
            raise ConfigError(conflict)
        _require_usable_drives(
            settings.drives, allow_used=options.join is not None or options.restore is not None
        )
    _require_free_ports(settings)


def check_restart(start: StartPlan, known: MachineSettings) -> None:
    """Validate an existing machine's address and quota. Raises ConfigError, OperationFailed."""
    directory, options, settings = start.directory, start.options, start.settings
    if settings.etcd_quota < known.etcd_quota:
        _require_etcd_fits_quota(directory, settings.etcd_quota)
    if settings.address == known.address:
        require_own_address(settings)
        return
    _require_resolvable(settings.address)
    if find_unassigned_listen_address(settings) == settings.address:
        raise _foreign_address_error(settings.address)
    require_own_address(settings)
    if not directory.is_running():
        require_not_cloned(directory, known)
        _require_free_ports(settings)
    if not (options.peer or options.alone or options.join):
        require_quorum(directory, known)


def _require_etcd_fits_quota(directory: MachineDirectory, quota_bytes: int) -> None:
    """Reject an etcd quota that the database already exceeds: one full member stops all writes."""
    size_bytes = directory.measure_etcd_database()
    if size_bytes - _ETCD_PREALLOCATED_BYTES > write_limit_bytes(quota_bytes):
        raise ConfigError(
            f"--etcd-quota is too small: etcd's database already has {size_bytes >> 20} MiB. Choose a larger quota"
        )


def _foreign_address_error(address: str) -> ConfigError:
    return ConfigError(
        f"--address {address} is not an address of this machine. `ip address` lists them"
    )


def _require_valid_name(name: str) -> None:
    if not _MACHINE_NAME_PATTERN.fullmatch(name):
        raise ConfigError(
            f"--name must be at most 63 letters, digits, dots and hyphens, not {name!r}"
        )


def _require_resolvable(address: str) -> None:
    try:
        socket.getaddrinfo(address, None)
    except OSError, UnicodeError:
        raise ConfigError(
            f"--address {address} cannot be resolved. Give an IP address, or a name that all "
            "machines can resolve"
        ) from None


def _require_usable_drives(paths: Sequence[str], *, allow_used: bool) -> None:
    """Raise ConfigError unless every path is mounted and is a drive or can become one.

    Drives that already belong to a store are accepted only if `allow_used` is set.
    """
    for path in paths:
        if (point := find_missing_mount(Path(path))) is not None:
            raise ConfigError(f"drive {path} is not mounted. Run `mount {point}` first")
        with convert_errors(StoreDirectoryError, to=ConfigError):
            holds = contains_formatted_drive(Path(path))
        if holds and not allow_used:
            raise ConfigError(
                f"drive {path} already belongs to a store. To turn that store into a cluster, "
                "give its directory with --dir and omit --drive. To rejoin the drive's cluster, "
                "add --join TOKEN with a token from `ostraka invite`"
            )


def _require_free_ports(settings: MachineSettings) -> None:
    """Raise ConfigError, naming the option to change, if a port cannot be opened."""
    wanted = [("--port", settings.bind, settings.port)]
    wanted.append(("--admin-port", settings.bind, settings.admin_port))
    if settings.s3.website_port is not None:
        wanted.append(("--website-port", settings.bind, settings.s3.website_port))
    for purpose in PORTS:
        host = etcd_host(settings) if purpose.startswith("etcd") else settings.bind
        wanted.append(("--cluster-port", host, settings.internal_port(purpose)))
    if settings.database is not None:
        wanted.append(("--cluster-port", settings.bind, settings.writer_port))
    for option, host, port in wanted:
        try:
            listening_socket(host, port).close()
        except OSError as error:
            if error.errno == errno.EADDRNOTAVAIL and host != settings.bind:
                raise _foreign_address_error(host) from error
            raise build_listen_error(host, port, option, error) from error
