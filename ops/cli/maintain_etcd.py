"""The command `ostraka maintain-etcd`."""

from typing import Annotated

import typer

from ops.cli.cluster_options import Etcd, EtcdCa, EtcdCert, EtcdKey
from ops.cli.option_groups import with_option_groups
from ops.config.environment import MACHINE
from ops.config.errors import ConfigError
from ops.config.log_options import LogOptions
from ops.processes.output import configure_logging


@with_option_groups
def maintain_etcd(
    logs: LogOptions,
    member: Annotated[
        str, typer.Option(metavar="NAME", help="Name of the etcd member that runs alongside.")
    ],
    machine: Annotated[
        str,
        typer.Option(
            envvar=MACHINE,
            metavar="NAME",
            help="Physical machine on which this process runs. Status uses it to tell which nodes "
            "and etcd members fail together.",
        ),
    ] = "",
    etcd: Etcd = None,
    etcd_ca: EtcdCa = None,
    etcd_cert: EtcdCert = None,
    etcd_key: EtcdKey = None,
) -> None:
    """Defragment etcd and clear its NOSPACE alarm, in the foreground.

    Run one next to each member of an etcd that only Ostraka uses. The Helm chart does that, and
    `ostraka up` has the same maintenance built in.
    """
    from ops.machine.etcd.sidecar import run_sidecar
    from ops.store.cluster_settings import etcd_options, settings_without_cluster_key

    configure_logging(logs, "maintain-etcd")
    if not member:
        raise ConfigError("--member is empty: give the name that `etcdctl member list` shows")
    settings = settings_without_cluster_key(etcd or [], etcd_ca, etcd_cert, etcd_key)
    raise typer.Exit(run_sidecar(etcd_options(settings), member, machine))
