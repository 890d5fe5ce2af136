"""`ostraka admin migrate`: turns a single-machine store into the first node of a cluster."""

import json
import socket
from pathlib import Path
from typing import Annotated

import typer

from ops.cli.admin.direct import run
from ops.cli.admin.options import Json
from ops.cli.admin.output import print_message
from ops.cli.cluster_options import ClusterOptions, Etcd, EtcdCa, EtcdCert, EtcdKey
from ops.config.errors import ConfigError
from ops.errors import OperationFailed
from ops.machine.directory import MachineDirectory
from ops.store.directory import MigrationStage
from placement.runtime.paths import path_exists


def migrate(
    directory: Annotated[
        Path, typer.Argument(metavar="DIR", help="Directory of the stopped `serve` store.")
    ],
    host_label: Annotated[
        str | None,
        typer.Option(help="Host label that `ostraka node` will use. Default: this host's name."),
    ] = None,
    zone: Annotated[str, typer.Option(help="Zone that `ostraka node` will use.")] = "default",
    cancel: Annotated[
        bool, typer.Option("--cancel", help="Cancel an unfinished copy: `serve` may run again.")
    ] = False,
    etcd: Etcd = None,
    etcd_ca: EtcdCa = None,
    etcd_cert: EtcdCert = None,
    etcd_key: EtcdKey = None,
    as_json: Json = False,
) -> None:
    """Copy the metadata of a single-machine store into a new cluster. Run it again to continue."""
    from ops.machine.conversion import cancel_store_conversion
    from ops.rebuild import migration

    path = directory.absolute()
    machine = MachineDirectory(path)
    if machine.read_conversion_settings() is not None:
        if not cancel:
            raise OperationFailed(
                "this store is being turned into a cluster machine: continue with `ostraka up "
                f"--dir {path}`"
            )
        cancel_store_conversion(machine)
        _show_cancelled(path, as_json=as_json)
        return
    if not any(path_exists(path / stage.value) for stage in MigrationStage):
        raise ConfigError(f"{path} is not a store of `ostraka serve`")
    settings = ClusterOptions(
        etcd=etcd,
        etcd_ca=etcd_ca,
        etcd_cert=etcd_cert,
        etcd_key=etcd_key,
        cluster_key_file=path / "cluster.key",
    ).settings()
    if cancel:
        run(migration.cancel_migration(path, settings))
        _show_cancelled(path, as_json=as_json)
        return
    place = migration.FailureDomains(host_label or socket.gethostname(), zone)
    done = run(
        migration.migrate(path, settings, place, lambda message: print_message(message, err=True))
    )
    if as_json:
        typer.echo(json.dumps(done.to_json()))
        return
    print_message(f"{done.keys} keys were copied and verified; the map has epoch {done.epoch}")
    print_message("now run this on this host, with the same etcd options:")
    options = " ".join(f"--drive {drive}" for drive in done.drives)
    print_message(
        f"  ostraka node --host-label {place.host} --zone {place.zone}"
        f" --cluster-key-file {path / 'cluster.key'} {options}"
    )
    print_message("then start `ostraka gateway` and `ostraka keeper`")


def _show_cancelled(path: Path, *, as_json: bool) -> None:
    typer.echo(json.dumps({"cancelled": True}) if as_json else f"{path} may be served again")
