"""The commands `ostraka node`, `ostraka gateway` and `ostraka keeper`."""

import ipaddress
import socket
from pathlib import Path
from typing import Annotated

import typer

from ops.cli.cluster_options import ClusterOptions
from ops.cli.option_groups import with_option_groups
from ops.config.database import DatabaseOptions
from ops.config.environment import MACHINE, NODE_CERT, NODE_KEY
from ops.config.errors import ConfigError
from ops.config.log_options import LogOptions
from ops.config.option_types import duration_option, plain_shard_transfers_option
from ops.config.port_options import (
    AdminPort,
    AuditAuthorizationFile,
    AuditLog,
    Bind,
    EncryptAtRest,
    Port,
    S3Options,
    TlsCert,
    TlsKey,
    Vault,
)
from ops.errors import convert_errors
from ops.processes.output import configure_logging
from ops.processes.writer.options import WriterOptions


@with_option_groups
def node(
    cluster: ClusterOptions,
    logs: LogOptions,
    drive: Annotated[
        list[str],
        typer.Option(metavar="PATH", help="Mount point of a drive. Repeat for each drive."),
    ],
    listen: Annotated[
        str,
        typer.Option(
            metavar="HOST:PORT", help="Address on which gateways and keepers connect to this node."
        ),
    ] = "127.0.0.1:9100",
    advertise: Annotated[
        str | None,
        typer.Option(
            metavar="HOST",
            help="Host at which other processes reach this node (default: that of --listen).",
        ),
    ] = None,
    advertise_ip: Annotated[
        str,
        typer.Option(
            metavar="IP",
            help="IP address to which other processes connect, so that they do not depend on DNS. "
            "The TLS certificate must still match --advertise.",
        ),
    ] = "",
    stop_wait: Annotated[
        float,
        duration_option(
            "Delay a shutdown by up to this long if it would make requests fail, for example "
            "because another node is restarting. Default: no waiting."
        ),
    ] = 0.0,
    zone: Annotated[
        str,
        typer.Option(
            help="Zone of this host, if the cluster spans several failure domains such as racks."
        ),
    ] = "default",
    host_label: Annotated[
        str | None,
        typer.Option(help="Name of this host as a failure domain (default: its host name)."),
    ] = None,
    machine: Annotated[
        str,
        typer.Option(
            envvar=MACHINE,
            metavar="NAME",
            help="Physical machine on which this node runs, if --host-label names a pod or a "
            "virtual machine. Status uses it to tell which nodes fail together.",
        ),
    ] = "",
    tls_cert: Annotated[
        Path | None,
        typer.Option(
            envvar=NODE_CERT, help="TLS certificate chain for the node's port, in PEM format."
        ),
    ] = None,
    tls_key: Annotated[
        Path | None,
        typer.Option(
            envvar=NODE_KEY, help="Private key of the node's TLS certificate, in PEM format."
        ),
    ] = None,
    plain_shard_transfers: Annotated[bool, plain_shard_transfers_option()] = False,
    wire_only: Annotated[
        bool,
        typer.Option(
            help="Do not let gateways of earlier releases on this host read the drives directly."
        ),
    ] = False,
    admin_port: Annotated[
        int | None,
        typer.Option(
            help="Port for health checks and metrics, without authentication (default: none)."
        ),
    ] = None,
    bind: Annotated[str, typer.Option(help="Address of the admin port.")] = "127.0.0.1",
) -> None:
    """Run a storage node of a cluster, in the foreground."""
    from ops.processes.node.process import (
        NodeOptions,
        build_server_tls_context,
        expand_drive_paths,
        run_node,
    )
    from ops.processes.sockets import open_port
    from placement.rpc.handshake import parse_address

    configure_logging(logs, "node")
    with convert_errors(ValueError, to=ConfigError):
        listen_host, listen_port = parse_address(listen)
        if advertise is None and listen_host in ("0.0.0.0", "::"):  # noqa: S104 - only compared, not bound
            raise ConfigError(
                "--listen has a wildcard address, so --advertise HOST must give the address at "
                "which others reach this node"
            )
        options = NodeOptions(
            cluster=cluster.settings(),
            drives=expand_drive_paths(drive),
            listen_host=listen_host,
            listen_port=listen_port,
            advertise_host=advertise or listen_host,
            advertise_ip=advertise_ip and str(ipaddress.ip_address(advertise_ip)),
            stop_wait_seconds=max(stop_wait, 0.0),
            host=host_label or socket.gethostname(),
            machine=machine,
            zone=zone,
            tls=build_server_tls_context(tls_cert, tls_key),
            plain_shard_transfers=plain_shard_transfers,
            wire_only=wire_only,
            admin_listener=None
            if admin_port is None
            else open_port(bind, admin_port, "--admin-port"),
        )
    raise typer.Exit(run_node(options))


@with_option_groups
def gateway(
    s3: S3Options,
    cluster: ClusterOptions,
    database: DatabaseOptions,
    logs: LogOptions,
    port: Port = 9000,
    admin_port: AdminPort = 9001,
    bind: Bind = "127.0.0.1",
    leave_wait: Annotated[
        float,
        duration_option("At shutdown, time between reporting not ready and closing the S3 port."),
    ] = 0.0,
) -> None:
    """Run an S3 gateway of a cluster, in the foreground. Any number of them may run."""
    from ops.processes.gateway_command import run_gateway

    configure_logging(logs, "gateway")
    with convert_errors(ValueError, to=ConfigError):
        settings, config = cluster.settings_with(database), s3.to_config(bind, port, admin_port)
    raise typer.Exit(run_gateway(settings, config, min(max(leave_wait, 0.0), 300.0)))


@with_option_groups
def keeper(
    cluster: ClusterOptions,
    database: DatabaseOptions,
    writer: WriterOptions,
    logs: LogOptions,
    admin_port: Annotated[
        int, typer.Option(help="Port for health checks, metrics and the admin API.")
    ] = 9002,
    bind: Annotated[str, typer.Option(help="Address of the admin port.")] = "127.0.0.1",
    grace: Annotated[
        float,
        duration_option(
            "Time that a drive may be offline before its shards are rebuilt elsewhere."
        ),
    ] = 600.0,
    encrypt_at_rest: EncryptAtRest = False,
    vault: Vault = None,
    tls_cert: TlsCert = None,
    tls_key: TlsKey = None,
    audit_log: AuditLog = "",
    audit_authorization_file: AuditAuthorizationFile = None,
) -> None:
    """Run a cluster's background jobs, in the foreground. Run at least two keepers. They share
    repair and garbage collection, and spread the other jobs.

    A keeper serves the admin API and writes objects (S3 Inventory reports), so give it the same
    options for TLS, the audit log and encryption as the gateways. With --metadata, it also runs a
    metadata writer.
    """
    from ops.processes.keeper_command import keeper_options
    from ops.processes.writer.supervision import run_keeper_and_writer

    configure_logging(logs, "keeper")
    s3 = S3Options(
        tls_cert=tls_cert,
        tls_key=tls_key,
        audit_log=audit_log,
        audit_authorization_file=audit_authorization_file,
        encrypt_at_rest=encrypt_at_rest,
        vault=vault,
    )
    with convert_errors(ValueError, to=ConfigError):
        settings = cluster.settings_with(database)
        writer_settings = writer.settings(settings)
        options = keeper_options(settings, s3, bind, admin_port, grace, socket.gethostname())
    raise typer.Exit(run_keeper_and_writer(options, writer_settings))
