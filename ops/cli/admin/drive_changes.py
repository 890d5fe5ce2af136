"""`ostraka admin drive …` for a store of `serve`, whose admin port makes the changes."""

import json
import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import typer

from ops.admin.cluster import DriveView
from ops.cli.admin.client import Refusal, call
from ops.cli.admin.cluster_gateway import cluster_meant
from ops.cli.admin.options import URL_DEFAULT
from ops.cli.admin.output import size_text
from ops.cli.cluster import refuse
from ops.cli.cluster_options import ClusterOptions
from ops.config.errors import ConfigError
from ops.store.running_store import running_stores
from placement.ids import DriveId

CHANGE_SECONDS = 90.0
"""A drive is opened, or closed, before the answer."""


def is_by_port(cluster: ClusterOptions, url: str, directory: Path | None) -> bool:
    """Whether a command about drives names an admin port, or means the store of `serve` that runs here."""
    if directory is not None or url != URL_DEFAULT:
        return True
    if cluster.etcd or cluster.cluster_key_file is not None:
        return False
    return bool(running_stores()) and cluster_meant(None) is None


def change_by_port(
    url: str,
    directory: Path | None,
    change: str,
    drives: Sequence[str],
    *,
    dry_run: bool,
    as_json: bool,
) -> None:
    """Have the store make the change, or only say what it would do."""
    wanted = [_as_the_store_names(drive) for drive in drives]
    path = "/api/v1/drive-plans" if dry_run else "/api/v1/drive-changes"
    told = _asked(url, directory, "POST", path, {"change": change, "drives": wanted})
    if as_json:
        typer.echo(json.dumps(told | {"done": not dry_run}))
        return
    typer.echo(words_of(change, told, dry_run=dry_run))
    for warning in told["warnings"] if change != "remove" else ():
        typer.echo(f"warning: {warning}")


def _as_the_store_names(drive: str) -> str:
    """A folder in full; what else names a drive, such as NODE:PATH, as it is."""
    is_of_node = not drive.startswith("/") and ":/" in drive
    return os.path.abspath(drive) if "/" in drive and not is_of_node else drive


def words_of(change: str, told: Mapping[str, Any], *, dry_run: bool) -> str:
    """What a change does, for people."""
    if change == "remove":
        return (
            "nothing would move: it is empty"
            if dry_run
            else "it is out of use: unmount it, and pull it out"
        )
    count = told["tolerance"]
    return (
        f"{'would move' if dry_run else 'moves'} {told['moved_share']:.1%} of all shards,"
        f" {'at most' if told['is_upper_bound'] else 'about'} {size_text(told['moved_bytes'])};"
        f" meanwhile {count} drive{'' if count == 1 else 's'} may fail"
    )


def drives_by_port(url: str, directory: Path | None) -> list[DriveView]:
    """As the store tells of them."""
    told = _asked(url, directory, "GET", "/api/v1/drives")["drives"]
    return [
        DriveView(
            drive=DriveId(bytes.fromhex(one["id"])),
            **{name: value for name, value in one.items() if name not in ("id", "share")},
        )
        for one in told
    ]


def _asked(
    url: str,
    directory: Path | None,
    method: str,
    path: str,
    document: dict[str, Any] | None = None,
) -> Any:
    try:
        return call(url, directory, method, path, document, timeout_seconds=CHANGE_SECONDS)
    except ConfigError as error:
        raise refuse(error) from None
    except Refusal as error:
        raise refuse(error, status=1) from None
