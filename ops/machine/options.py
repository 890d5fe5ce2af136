"""The options of `ostraka up`, and how they change a machine's stored settings."""

import os
import socket
import tempfile
from collections.abc import Sequence
from dataclasses import asdict, dataclass, fields, replace
from pathlib import Path
from typing import Annotated, Any, Final, NamedTuple

import msgspec
import typer

from ops.config.cluster_ports import PORTS
from ops.config.database import (
    DatabaseOptions,
    database_address,
    missing_url_error,
    require_tls_files,
)
from ops.config.errors import ConfigError
from ops.config.gateway import is_webhook
from ops.config.option_types import duration_option, plain_shard_transfers_option
from ops.config.port_options import S3Options
from ops.config.quantities import parse_size
from ops.errors import convert_errors
from ops.machine.directory import MachineSettings, StoredDatabase
from placement.runtime.paths import is_directory
from placement.schemes import Scheme

_ALLOWED_ETCD_MEMBER_COUNTS: Final = (1, 3, 5)


@dataclass(frozen=True, slots=True, kw_only=True)
class StartOptions:
    """The options of `up` that affect only the current start and are not stored."""

    join: Annotated[
        str | None,
        typer.Option(
            metavar="TOKEN",
            help="Join a cluster with a token from `ostraka invite`. `-` reads the token from "
            "standard input.",
        ),
    ] = None
    peer: Annotated[
        list[str] | None,
        typer.Option(
            metavar="ADDRESS",
            help="The new address of another machine, when several change their addresses at once. Repeat for each."
            " Append :PORT if its --cluster-port differs.",
        ),
    ] = None
    restore: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE",
            help="Start a cluster again after all its etcd members, which hold the metadata, were lost. "
            "FILE is a backup, or a copy of cluster.key to recover the metadata from the drives. "
            "Run this on one machine, then join the others again.",
        ),
    ] = None
    alone: Annotated[
        bool,
        typer.Option(
            "--alone",
            help="Form a new cluster from this machine's copy of the metadata, after the other "
            "machines that held a copy (the etcd members) were permanently lost. Recent changes may "
            "be missing. Other machines must then join again.",
        ),
    ] = False
    etcd_program: Annotated[
        str | None,
        typer.Option(metavar="FILE", help="Path of the etcd program (default: the etcd in PATH)."),
    ] = None
    accept_faulty_etcd: Annotated[
        bool,
        typer.Option(
            "--accept-faulty-etcd", help="Allow an etcd version with known bugs. For testing only."
        ),
    ] = False
    foreground: Annotated[
        bool,
        typer.Option(
            "--foreground",
            help="Run in the foreground. Without this option, root installs and starts a systemd "
            "service.",
        ),
    ] = False


@dataclass(frozen=True, slots=True, kw_only=True)
class MachineOptions:
    """The options of `up` that are stored as settings. None means that one was not given."""

    machines: Annotated[
        int | None,
        typer.Option(
            help="On the first machine: number of machines to wait for before serving requests "
            "(default 3)."
        ),
    ] = None
    scheme: Annotated[
        str | None,
        typer.Option(
            metavar="K+M",
            help="Data and parity shards per object (default: a scheme that survives the loss of a "
            "machine).",
        ),
    ] = None
    name: Annotated[
        str | None, typer.Option(help="The machine's name in the cluster (default: its host name).")
    ] = None
    address: Annotated[
        str | None,
        typer.Option(
            help="Address at which the other machines reach this one (default: detected at the first start). Give it"
            " again when it has changed."
        ),
    ] = None
    zone: Annotated[
        str | None,
        typer.Option(
            help="Zone of this machine, if the cluster spans several failure domains such as racks."
        ),
    ] = None
    bind: Annotated[
        str | None, typer.Option(help="Address to listen on (default: all addresses).")
    ] = None
    port: Annotated[int | None, typer.Option(help="S3 port (default 9000).")] = None
    admin_port: Annotated[
        int | None,
        typer.Option(help="Port for health checks, metrics and the admin API (default 9001)."),
    ] = None
    cluster_port: Annotated[
        int | None,
        typer.Option(
            help="First of six consecutive ports for traffic between the machines (default 9100). "
            "The seventh serves etcd's metrics, and the eighth the metadata writer."
        ),
    ] = None
    etcd_members: Annotated[
        int | None,
        typer.Option(help="Number of machines that run an etcd member: 1, 3 (default) or 5."),
    ] = None
    etcd_quota: Annotated[
        str | None,
        typer.Option(
            metavar="SIZE",
            help="Maximum size of etcd's database (default 8GiB). A machine that joins inherits the value. To change"
            " it later, give it on every machine.",
        ),
    ] = None
    grace: Annotated[
        float | None,
        duration_option(
            "Time after which an offline machine counts as lost and its shards are rebuilt elsewhere"
            " (default 10m). A machine that joins inherits the value. To change it later, give it on every machine."
        ),
    ] = None
    metadata_single_server: Annotated[
        bool | None, typer.Option(help="Allow a database without a synchronous standby.")
    ] = None
    plain_shard_transfers: Annotated[bool | None, plain_shard_transfers_option()] = None


def _parse_quota(text: str) -> int:
    with convert_errors(ValueError, to=ConfigError, about="--etcd-quota"):
        size_bytes = parse_size(text)
    if not 4 << 20 <= size_bytes <= 1 << 40:
        raise ConfigError(f"--etcd-quota must be between 4MiB and 1TiB, not {text}")
    return size_bytes


class ExplicitS3Options(NamedTuple):
    """The S3 options of a command, and the names of those that the user gave explicitly."""

    values: S3Options = S3Options()
    names: tuple[str, ...] = ()


class SettingChanges(NamedTuple):
    """The settings given in one `ostraka up` command. All other settings keep their values."""

    machine: MachineOptions = MachineOptions()
    drives: tuple[str, ...] = ()
    s3: ExplicitS3Options = ExplicitS3Options()
    database: DatabaseOptions = DatabaseOptions()


def explicit_s3_options(context: typer.Context, options: S3Options) -> ExplicitS3Options:
    sources = {field.name: context.get_parameter_source(field.name) for field in fields(options)}
    names = tuple(
        name
        for name, source in sources.items()
        if source is not None and source.name in ("COMMANDLINE", "ENVIRONMENT")
    )
    return ExplicitS3Options(options, names)


def _with_absolute_path(option: str, value: Any) -> Any:
    """Make an option's value absolute if it is a path. The service runs in another directory."""
    is_log = option in ("access_log", "audit_log") and value not in ("", "-")
    if isinstance(value, Path) or (is_log and not is_webhook(value)):
        return type(value)(os.path.abspath(value))
    return value


def new_machine_settings(drives: Sequence[str]) -> MachineSettings:
    return MachineSettings(name=socket.gethostname(), address="", drives=list(drives))


def reject_identity_change(known: MachineSettings, options: MachineOptions) -> None:
    """Raise ConfigError if the options change the machine's name or its cluster port."""
    for option, given, stored in (
        ("--name", options.name, known.name),
        ("--cluster-port", options.cluster_port, known.cluster_port),
    ):
        if given not in (None, stored):
            raise ConfigError(
                f"{option} cannot be changed, because the other machines identify this one by it"
            )


def with_address(known: MachineSettings, address: str | None) -> MachineSettings:
    """Return the settings after a change of `--address`, if there is one.

    A machine that listened only on its old address listens on the new one.
    """
    if address is None or address == known.address:
        return known
    return msgspec.structs.replace(
        known,
        address=address,
        bind=address if known.bind == known.address else known.bind,
        former_addresses=sorted({*known.former_addresses, known.address}),
    )


def apply_changes(settings: MachineSettings, changes: SettingChanges) -> MachineSettings:
    """Return the validated settings after the changes. Raises ConfigError or ValueError."""
    options, s3 = changes.machine, changes.s3
    database = _change_database(settings.database, changes.database, options.metadata_single_server)
    given = {name: value for name, value in asdict(options).items() if value is not None}
    given.pop("metadata_single_server", None)
    if not given and not changes.drives and not s3.names and database == settings.database:
        return settings  # not validated: a missing file stops only the gateway, not the machine
    if options.etcd_quota is not None:
        given["etcd_quota"] = _parse_quota(options.etcd_quota)
    given_s3 = {name: _with_absolute_path(name, getattr(s3.values, name)) for name in s3.names}
    settings = msgspec.structs.replace(
        settings,
        **given,
        drives=list(changes.drives or settings.drives),
        s3=replace(settings.s3, **given_s3),
        database=database,
    )
    _check_drives(changes.drives)
    _check_numeric_options(settings, options)
    if settings.scheme:
        Scheme.parse(settings.scheme)
    settings.s3.to_config(settings.bind, settings.port, settings.admin_port)  # validates them
    return settings


def _change_database(
    stored: StoredDatabase | None, options: DatabaseOptions, allow_single_server: bool | None
) -> StoredDatabase | None:
    """Apply the options to the stored database. An empty URL removes it. Raises ConfigError."""
    url, password = options.read_url_and_password()
    given: dict[str, Any] = {"url": url, "password": password, "ca": options.read_ca()}
    given = {name: value for name, value in given.items() if value}
    if allow_single_server is not None:
        given["allow_single_server"] = allow_single_server
    if options.metadata == "":
        stored = None
    if not given:
        return stored
    if stored is None and not url:
        raise missing_url_error()
    database = msgspec.structs.replace(stored or StoredDatabase(url=url), **given)
    _check_database(database)
    return database


def _check_database(database: StoredDatabase) -> None:
    with tempfile.NamedTemporaryFile("w", suffix="-metadata-ca") as ca:
        ca.write(database.ca)
        ca.flush()
        address = database_address(database.url, database.password, database.ca and ca.name)
        for name, path in address.tls_files.items():
            if not os.path.isabs(path):
                raise ConfigError(f"--metadata: {name} must be an absolute path")
        require_tls_files(address)


def _check_drives(paths: Sequence[str]) -> None:
    for path in paths:
        if not is_directory(Path(path)):
            raise ConfigError(f"drive {path} is not a directory: mount it first")


def _check_numeric_options(settings: MachineSettings, options: MachineOptions) -> None:
    if settings.grace < 0:
        raise ConfigError("--grace must not be negative")
    if settings.etcd_members not in _ALLOWED_ETCD_MEMBER_COUNTS:
        raise ConfigError("--etcd-members must be 1, 3 or 5")
    if settings.machines < 0 or options.machines == 0:
        raise ConfigError("--machines must be at least 1")
    for name in ("port", "admin_port", "cluster_port"):
        number = getattr(settings, name)
        if not 1 <= number <= 65_530:
            option = f"--{name.replace('_', '-')}"
            raise ConfigError(f"{option} must be between 1 and 65530, not {number}")
    inner = range(settings.cluster_port, settings.cluster_port + len(PORTS))
    for option, port in (("--port", settings.port), ("--admin-port", settings.admin_port)):
        if port in inner:
            raise ConfigError(
                f"{option} {port} is one of the ports between the machines, {inner[0]} to "
                f"{inner[-1]}. Choose another port, or change --cluster-port"
            )
        if port == settings.writer_port and settings.database is not None:
            raise ConfigError(f"{option} {port} is the metadata writer's port. Choose another port")
