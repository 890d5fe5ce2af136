"""The commands `ostraka node`, `ostraka gateway` and `ostraka keeper`."""

import asyncio
import signal
import socket
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Annotated

import typer

from ops.cli.cluster_options import ClusterOptions
from ops.cli.option_groups import with_option_groups
from ops.config.environment import NODE_CERT, NODE_KEY
from ops.config.errors import ConfigError, cannot_listen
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
from ops.errors import Refused
from ops.processes.systemd import READY, notify


def refuse(reason: Exception | str, *, status: int = 2) -> typer.Exit:
    """One sentence to standard error; raise what is returned. Status 2 is for what was asked
    wrongly, 1 for what could not be done."""
    typer.echo(f"ostraka: {reason}", err=True)
    return typer.Exit(status)


def run_until_signal(
    main: Callable[[asyncio.Event, Callable[[str], None]], Awaitable[None]], role: str
) -> None:
    """Run a process's main on uvloop until SIGTERM or SIGINT. Exits with 1 when it refuses."""
    # Log rotation must not end the process. A role that has log files installs its own handler.
    signal.signal(signal.SIGHUP, signal.SIG_IGN)

    import gc

    from ops.processes.event_loop import run_event_loop
    from ops.processes.roles import GC_THRESHOLD, settle_memory
    from placement.runtime.descriptors import raise_descriptor_limit
    from placement.runtime.malloc import tune_allocator

    tune_allocator()
    raise_descriptor_limit()
    gc.set_threshold(GC_THRESHOLD, 50, 100)

    async def run() -> None:
        stop = asyncio.Event()
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, stop.set)
        work = asyncio.ensure_future(main(stop, ready))
        stopped = asyncio.ensure_future(stop.wait())
        await asyncio.wait({work, stopped}, return_when=asyncio.FIRST_COMPLETED)
        if not begun and not work.done():
            work.cancel()  # still waiting for etcd: there is nothing to finish
        stopped.cancel()
        try:
            await work
        except asyncio.CancelledError:
            return

    begun: list[str] = []

    def ready(words: str) -> None:
        settle_memory()
        begun.append(words)
        typer.echo(f"ready {words}")
        notify(READY)

    try:
        run_event_loop(run())
    except Refused as error:
        raise refuse(f"{role}: {error}", status=1) from None


@with_option_groups
def node(
    cluster: ClusterOptions,
    drive: Annotated[list[str], typer.Option(metavar="PATH", help="A drive; repeat for each.")],
    listen: Annotated[str, typer.Option(metavar="HOST:PORT")] = "127.0.0.1:9100",
    advertise: Annotated[
        str | None,
        typer.Option(
            metavar="HOST", help="Address for other processes (default: that of --listen)."
        ),
    ] = None,
    zone: Annotated[str, typer.Option(help="Failure domain of the host.")] = "default",
    host_label: Annotated[
        str | None, typer.Option(help="Failure domain: this host's name by default.")
    ] = None,
    tls_cert: Annotated[
        Path | None,
        typer.Option(
            envvar=NODE_CERT, help="Serve the node's port over TLS: certificate chain, PEM."
        ),
    ] = None,
    tls_key: Annotated[
        Path | None, typer.Option(envvar=NODE_KEY, help="Its private key, PEM.")
    ] = None,
    wire_only: Annotated[
        bool, typer.Option(help="Do not let gateways on this host read the drives' files.")
    ] = False,
    admin_port: Annotated[
        int | None, typer.Option(help="Health and metrics, without authentication. Default: none.")
    ] = None,
    bind: Annotated[str, typer.Option(help="Address of the admin port.")] = "127.0.0.1",
) -> None:
    """Run a storage node of a cluster, in the foreground."""
    from ops.processes.node.process import NodeOptions, absolute_drives, run_node, server_tls
    from ops.processes.supervisor import listening_socket
    from placement.rpc.handshake import parse_address

    try:
        listen_host, listen_port = parse_address(listen)
        if advertise is None and listen_host in ("0.0.0.0", "::"):  # noqa: S104 - refused
            raise ConfigError("--advertise HOST says how others reach a node on every address")
        options = NodeOptions(
            cluster=cluster.settings(),
            drives=absolute_drives(drive),
            listen_host=listen_host,
            listen_port=listen_port,
            advertise_host=advertise or listen_host,
            host=host_label or socket.gethostname(),
            zone=zone,
            tls=server_tls(tls_cert, tls_key),
            wire_only=wire_only,
            admin_listener=None if admin_port is None else listening_socket(bind, admin_port),
        )
    except (ConfigError, ValueError) as error:
        raise refuse(error) from None
    except OSError as error:
        raise refuse(cannot_listen(bind, admin_port or 0, "--admin-port", error)) from None
    run_until_signal(
        lambda stop, ready: run_node(options, stop, lambda n: ready(f"node {n}")), "node"
    )


@with_option_groups
def gateway(
    s3: S3Options,
    cluster: ClusterOptions,
    port: Port = 9000,
    admin_port: AdminPort = 9001,
    bind: Bind = "127.0.0.1",
    leave_wait: Annotated[
        float,
        typer.Option(
            help="When stopping: seconds between reporting not ready and refusing connections."
        ),
    ] = 0.0,
) -> None:
    """Run an S3 gateway of a cluster, in the foreground. Any number of them may run."""
    from ops.processes.gateway_command import GatewayOptions
    from ops.processes.gateway_command import gateway as run

    try:
        options = GatewayOptions(
            cluster=cluster.settings(),
            ports=s3.to_config(bind, port, admin_port),
            leave_seconds=min(max(leave_wait, 0.0), 300.0),
        )
    except (ConfigError, ValueError) as error:
        raise refuse(error) from None
    raise typer.Exit(run(options))


@with_option_groups
def keeper(
    cluster: ClusterOptions,
    admin_port: Annotated[int, typer.Option(help="Health, metrics and admin API.")] = 9002,
    bind: Annotated[str, typer.Option(help="Its address.")] = "127.0.0.1",
    grace: Annotated[
        float,
        typer.Option(
            help="Seconds that a drive may be away before its shards are rebuilt elsewhere."
        ),
    ] = 600.0,
    encrypt_at_rest: EncryptAtRest = False,
    vault: Vault = None,
    tls_cert: TlsCert = None,
    tls_key: TlsKey = None,
    audit_log: AuditLog = "",
    audit_authorization_file: AuditAuthorizationFile = None,
) -> None:
    """Run a cluster's background duties, in the foreground. Run two keepers: each duty has one leader.
    A keeper serves the admin API and writes objects (S3 Inventory reports), so give it the same
    options for TLS, the audit log and encryption as the gateways."""
    import msgspec

    from ops.config.process_settings import process_settings
    from ops.processes.keeper_command import KeeperOptions, run_cluster_keeper
    from ops.processes.supervisor import listening_socket

    try:
        joined = cluster.settings()
        shared = S3Options(
            tls_cert=tls_cert,
            tls_key=tls_key,
            audit_log=audit_log,
            audit_authorization_file=audit_authorization_file,
            encrypt_at_rest=encrypt_at_rest,
            vault=vault,
        )
        own = process_settings(shared.to_config(), "keeper", joined.cluster_key)
        settings = msgspec.structs.replace(own, cluster=joined, workers=0, region="")
        if grace < 0:
            raise ConfigError("--grace is a number of seconds")
        listener = listening_socket(bind, admin_port)
    except (ConfigError, ValueError) as error:
        raise refuse(error) from None
    except OSError as error:
        raise refuse(cannot_listen(bind, admin_port, "--admin-port", error)) from None
    options = KeeperOptions(settings, listener, grace)
    run_until_signal(lambda stop, ready: run_cluster_keeper(options, stop, ready), "keeper")
