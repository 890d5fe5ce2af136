"""`ostraka admin drive adopt`: a new drive takes the place of a dead one, on one machine or in a cluster."""

import json
import os
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any

import typer

from ops.admin.drives.adoption import (
    TAKEN_SECONDS,
    AdoptionRefused,
    DeadDrive,
    not_taken,
    owner_of_store,
    prepare,
    slot_of,
)
from ops.cli.admin.client import URL_DEFAULT, find_admin_port
from ops.cli.admin.cluster_gateway import cluster_meant
from ops.cli.admin.direct import run
from ops.cli.admin.drive_adopt_cluster import adopt_in_cluster
from ops.cli.admin.drives import app as drive_app
from ops.cli.admin.options import Ask, Dir, Json, Url
from ops.cli.cluster import exit_with_error
from ops.config.errors import ConfigError
from ops.store.directory import StoreDirectoryError, load_directory, write_marker
from ops.store.drive_reports import USABLE_CONDITIONS
from ops.store.file_owner import act_as_owner
from placement.ids import DriveId


def register(ask: Ask) -> None:
    """Add the command to `drive`."""

    @drive_app.command("adopt")
    def adopt(
        folder: Annotated[
            Path, typer.Argument(metavar="FOLDER", help="Where the old drive was, empty.")
        ],
        directory: Dir = None,
        no_mount: Annotated[
            bool, typer.Option("--no-mount", help="FOLDER is not a mount point, and never was.")
        ] = False,
        url: Url = URL_DEFAULT,
        as_json: Json = False,
    ) -> None:
        """On the drive's machine, with its store or node running: an empty drive takes the place of the one that
        died. What that held is rebuilt on it."""
        try:
            cluster = cluster_meant(directory)
            if cluster is not None:
                settings = cluster.settings
                new = run(lambda: adopt_in_cluster(settings, folder, no_mount=no_mount))
            else:
                new = _adopt_in_store(ask, url, directory, folder, no_mount=no_mount)
        except ConfigError as error:
            raise exit_with_error(error) from None
        except (AdoptionRefused, StoreDirectoryError) as error:
            raise exit_with_error(error, status=1) from None
        except OSError as error:
            raise exit_with_error(f"{folder} cannot be used: {error.strerror}", status=1) from None
        if as_json:
            typer.echo(json.dumps({"path": str(folder), "id": new.hex()}))
        else:
            typer.echo(
                f"{folder} is in use; `ostraka admin status` shows what is still to be rebuilt"
            )


def _adopt_in_store(
    ask: Ask, url: str, directory: Path | None, folder: Path, *, no_mount: bool
) -> DriveId:
    """Of `serve`. Raises ConfigError, DirectoryRefused, AdoptionRefused."""
    folder_of_store = directory or find_admin_port(url, None).store
    if folder_of_store is None:
        raise ConfigError("say --dir DIR: the folder of `serve` is needed for this")

    def shown() -> Mapping[str, Any]:
        drives = ask(url, directory, "GET", "/api/v1/status")["drives"]
        return next(d for d in drives if os.path.realpath(d["path"]) == os.path.realpath(folder))

    store = load_directory(folder_of_store)
    slot = slot_of(store, folder)
    told = shown()
    dead = DeadDrive(
        DriveId(bytes.fromhex(told["id"])),
        slot,
        told["state"],
        store.cluster_id,
        owner_of_store(store.path),
    )
    new = prepare(folder, dead, no_mount=no_mount)
    end = time.monotonic() + TAKEN_SECONDS
    while not ((now := shown())["state"] in USABLE_CONDITIONS and now["id"] == new.hex()):
        if time.monotonic() > end:
            raise not_taken(now["reason"])
        time.sleep(0.5)
    act_as_owner(store.path)
    write_marker(load_directory(store.path))  # if the old one was given up, the new one is not
    return new
