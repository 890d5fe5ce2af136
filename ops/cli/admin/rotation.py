"""`ostraka admin secrets`: replaces the store's own keys, and locks machines out."""

import json
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import typer

from gateway.metadata.errors import MetadataError
from ops.cli.admin.client import directory_from_environment, require_one_store
from ops.cli.admin.cluster_gateway import selected_cluster
from ops.cli.admin.direct import run
from ops.cli.admin.options import Dir, Json, command
from ops.cli.admin.output import print_outcome
from ops.config.option_types import duration_option
from ops.errors import OperationFailed, convert_errors
from ops.machine.directory import MachineDirectory
from ops.rebuild.targets import connect_store
from ops.rotation import authority, cluster_key, root_keys
from ops.rotation.resealing import list_exposed_secrets
from ops.rotation.steps import RotationContext
from ops.store.running_store import find_running_stores
from placement.membership.records import read_machines
from placement.runtime.user_files import UserFileError

app = typer.Typer(
    help="Replace root's keys, the cluster key or the CA while the store serves. Run these commands"
    " on one of its machines. If one is interrupted, run it again.",
    no_args_is_help=True,
)
WAIT_SECONDS_DEFAULT = 600.0
Wait = Annotated[float, duration_option("How long each phase waits for machines and processes.")]
Export = Annotated[
    Path,
    typer.Option(
        metavar="FILE",
        help="The file to create for the new cluster key. Give the same file to continue.",
    ),
]
_REVEALED_DATA = (
    "A stolen disk still reveals the shards on it, including whole copies of small objects, and the"
    " metadata up to the theft. The old key decrypts that, older backups, and the objects that were"
    " encrypted before now, except with SSE-C or Vault."
)


@command(app, "rotate-root-keys")
def rotate_root_keys(
    directory: Dir = None,
    finish: Annotated[
        bool, typer.Option("--finish", help="Retire the old keys, and end their sessions.")
    ] = False,
) -> None:
    """Give root new keys, and print them as JSON. The old ones work until you run this with --finish."""
    new = _run(directory, 0, partial(root_keys.rotate_root_keys, finish=finish))
    typer.echo(json.dumps({"access_key": new.access_key, "secret_key": str(new.secret_key)}))
    _report(
        "the old keys no longer work"
        if finish
        else "the old keys still work. Update your clients, and then run this command with --finish"
    )


@command(app, "rotate-cluster-key")
def rotate_cluster_key(
    export: Export,
    leaked: Annotated[
        bool,
        typer.Option(
            "--leaked",
            help="Also end all sessions, replace root's keys and revoke the administrators' keys.",
        ),
    ] = False,
    export_only: Annotated[
        bool,
        typer.Option(
            "--export-only",
            help="Stop before any machine gets the key, so that you can first copy the file elsewhere.",
        ),
    ] = False,
    directory: Dir = None,
    wait: Wait = WAIT_SECONDS_DEFAULT,
    as_json: Json = False,
) -> None:
    """Replace the cluster key, and encrypt the stored secrets with the new one."""
    if export_only:
        begin = partial(cluster_key.rotate_cluster_key, is_leaked=leaked, export_only=True)
        _run(directory, wait, partial(begin, export=export))
        advice = "to continue, run this command without --export-only"
        print_outcome({"file": str(export)}, advice, as_json=as_json)
        return
    _print_result(_run(directory, wait, partial(_replace_key, export, (), leaked)), as_json=as_json)


@command(app, "rotate-ca")
def rotate_ca(directory: Dir = None, wait: Wait = WAIT_SECONDS_DEFAULT) -> None:
    """Replace the CA of `ostraka up` and all its certificates. Each etcd member restarts twice."""
    _run(directory, wait, authority.rotate_ca)


@command(app, "lock-out")
def lock_out(
    machines: Annotated[
        list[str], typer.Argument(metavar="MACHINE...", help="Names of the stolen machines.")
    ],
    export: Export,
    directory: Dir = None,
    wait: Wait = WAIT_SECONDS_DEFAULT,
    as_json: Json = False,
) -> None:
    """Remove machines from an `ostraka up` cluster, and replace every key of the cluster that they had.

    All sessions end, root gets new keys, and the administrators' keys are revoked. Requests can fail
    while the command runs.
    """
    _print_result(
        _run(directory, wait, partial(_replace_key, export, machines, True)), as_json=as_json
    )


async def _replace_key(
    export: Path, machines: Sequence[str], is_leaked: bool, context: RotationContext
) -> dict[str, Any]:
    rotation = await cluster_key.rotate_cluster_key(
        context, export, is_leaked=is_leaked, machines=machines
    )
    result: dict[str, Any] = {"file": str(export), "locked_out": sorted(rotation.locked_out)}

    async def describe_leak() -> bool:
        clients = context.clients
        root = await root_keys.save_newest_root_key(context, clients.metadata.credentials)
        result["root"] = {"access_key": root.access_key, "secret_key": str(root.secret_key)}
        result["replace"] = await list_exposed_secrets(clients.metastore, rotation.started_ms)
        if not clients.uses_single_metastore:
            result["replace"]["passwords"].append("PostgreSQL")
        return True

    if rotation.is_leaked:
        await context.repeat(describe_leak)
    return result


def _print_result(result: dict[str, Any], *, as_json: bool) -> None:
    lines = [f"the store uses the key in {result['file']}. Create a new backup now"]
    lines += [f"{name} is locked out" for name in result["locked_out"]]
    if "root" in result:
        lines += [
            f"root's {name.replace('_', ' ')}  {value}" for name, value in result["root"].items()
        ]
        lines += [_REVEALED_DATA, "These secrets may be known, and still work. Replace them:"]
        lines += [
            f"  {kind.replace('_', ' ')}: {', '.join(names)}"
            for kind, names in result["replace"].items()
            if names
        ]
        lines.append(
            "  any files stored with the key: TLS keys, Vault and audit log tokens, sign-in secrets"
        )
    print_outcome(result, "\n".join(lines), as_json=as_json)


def _report(message: str) -> None:
    typer.echo(message, err=True)


def _run[T](
    directory: Path | None, wait: float, work: Callable[[RotationContext], Awaitable[T]]
) -> T:
    """Connect to the store of this machine with its cluster key, and run `work`."""
    gateway = selected_cluster(directory)
    settings = None if gateway is None else gateway.settings
    served = (
        None
        if gateway
        else directory or directory_from_environment() or require_one_store(find_running_stores())
    )
    machine = (
        MachineDirectory(Path(settings.machine_directory))
        if settings and settings.machine_directory
        else None
    )

    async def connect_and_work() -> T:
        async with connect_store(served, settings) as clients:
            if machine is None and await read_machines(clients.membership):
                raise OperationFailed(
                    "this cluster runs `ostraka up`: give --dir on one of its machines"
                )
            return await work(RotationContext(clients, served, machine, _report, wait))

    with convert_errors(OSError, UserFileError, MetadataError, to=OperationFailed):
        return run(connect_and_work())
