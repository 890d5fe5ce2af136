"""`ostraka admin destination`, `remote` and `replication`: where events and replicas go."""

from pathlib import Path
from typing import Annotated, Final

import typer

from gateway.domain.notifications import EventFormat
from gateway.metadata.settings.remotes import REGION_DEFAULT
from ops.admin.targets import DestinationView, RemoteView, RuleFormat, StartedResync
from ops.cli.admin.options import AdminOptions, Bucket, command, named_resource_path
from ops.cli.admin.output import print_items
from placement.runtime.user_files import read_secret_file

_DESTINATION_PATH = "/api/v1/destinations"
_DESTINATION_COLUMNS: Final = {"name": "name", "arn": "arn", "address": "url"}


destination_app = typer.Typer(
    help="Manage the destinations of event notifications.", no_args_is_help=True
)


@command(destination_app, "create")
def create_destination(
    options: AdminOptions,
    name: Annotated[
        str, typer.Argument(help="A name of your choice: letters, digits, dashes and underscores.")
    ],
    address: Annotated[
        str,
        typer.Argument(
            metavar="ADDRESS", help="URL of a webhook (http, https), or of a broker and its topic."
        ),
    ],
    authorization_file: Annotated[
        Path | None,
        typer.Option(
            help="File with a webhook's Authorization header, or a broker's USER:PASSWORD."
        ),
    ] = None,
    replace: Annotated[
        bool,
        typer.Option(
            "--replace", help="Replace an existing destination and keep its queued events."
        ),
    ] = False,
) -> None:
    """Create a notification destination, and print the ARN that buckets' rules use."""
    document: dict[str, str | bool] = {"name": name, "url": address, "replace": replace}
    if authorization_file is not None:
        document["authorization"] = read_secret_file(authorization_file)
    created = options.request(DestinationView, "POST", _DESTINATION_PATH, document)
    print_items([created], _DESTINATION_COLUMNS, as_json=options.as_json, single=True)


@command(destination_app, "list")
def list_destinations(options: AdminOptions) -> None:
    """List notification destinations."""
    found = options.get(list[DestinationView], _DESTINATION_PATH)
    print_items(found, _DESTINATION_COLUMNS, as_json=options.as_json)


@command(destination_app, "delete")
def delete_destination(
    options: AdminOptions,
    name: Annotated[str, typer.Argument(metavar="NAME", help="Name of the destination.")],
) -> None:
    """Delete a destination with its waiting events. Rules that still name it send nothing."""
    options.delete(_DESTINATION_PATH, name)


@command(destination_app, "set-format")
def set_event_format(
    options: AdminOptions,
    bucket: Bucket,
    rule: Annotated[str, typer.Argument(metavar="RULE", help="ID of the notification rule.")],
    event_format: Annotated[
        EventFormat, typer.Argument(metavar="FORMAT", help="Format of the events: aws or minio.")
    ],
) -> None:
    """Set the format of the events that a bucket's notification rule sends."""
    path = f"{named_resource_path('/api/v1/buckets', bucket)}/event-format"
    changed = options.request(RuleFormat, "PUT", path, {"rule": rule, "format": event_format})
    columns = {name: name for name in ("bucket", "rule", "format")}
    print_items([changed], columns, as_json=options.as_json, single=True)


_REMOTE_PATH = "/api/v1/remotes"
_REMOTE_COLUMNS: Final = {
    "name": "name",
    "bucket arn": "arn",
    "store": "url",
    "region": "region",
    "access key": "access_key",
}


remote_app = typer.Typer(
    help="Manage the remote stores that buckets replicate to.", no_args_is_help=True
)


@command(remote_app, "create")
def create_remote(
    options: AdminOptions,
    name: Annotated[
        str, typer.Argument(help="A name of your choice: letters, digits, dashes and underscores.")
    ],
    store: Annotated[str, typer.Argument(metavar="STORE", help="URL of the remote store.")],
    access_key: Annotated[str, typer.Option(help="Access key for the remote store.")],
    secret_key_file: Annotated[
        Path, typer.Option(help="File with the secret key for the remote store.")
    ],
    region: Annotated[str, typer.Option(help="Region of the remote store.")] = REGION_DEFAULT,
    account: Annotated[
        str,
        typer.Option(
            help="The only account whose buckets may use the remote. Default: all accounts,"
            " or with --replace, the same as before."
        ),
    ] = "",
    replace: Annotated[
        bool, typer.Option("--replace", help="Replace an existing remote and keep its queue.")
    ] = False,
) -> None:
    """Create a replication remote, and print the ARN that buckets' rules use."""
    secret_key = read_secret_file(secret_key_file)
    document: dict[str, str | bool] = {
        "name": name,
        "url": store,
        "access_key": access_key,
        "secret_key": secret_key,
        "region": region,
        "account": account,
        "replace": replace,
    }
    created = options.request(RemoteView, "POST", _REMOTE_PATH, document)
    print_items([created], _REMOTE_COLUMNS, as_json=options.as_json, single=True)


@command(remote_app, "list")
def list_remotes(options: AdminOptions) -> None:
    """List replication remotes."""
    found = options.get(list[RemoteView], _REMOTE_PATH)
    print_items(found, _REMOTE_COLUMNS, as_json=options.as_json)


@command(remote_app, "delete")
def delete_remote(
    options: AdminOptions,
    name: Annotated[str, typer.Argument(metavar="NAME", help="Name of the remote.")],
) -> None:
    """Delete a remote. Rules that still name it replicate nothing."""
    options.delete(_REMOTE_PATH, name)


replication_app = typer.Typer(help="Manage the replication of buckets.", no_args_is_help=True)


@command(replication_app, "resync")
def resync_bucket(
    options: AdminOptions,
    bucket: Bucket,
    to: Annotated[
        str, typer.Option(metavar="REMOTE/BUCKET", help="Resync only this destination.")
    ] = "",
) -> None:
    """Send a bucket's destinations every version that they lack, including replicas.

    The resync runs in the background, and `ostraka admin status` shows it.
    """
    path = f"{named_resource_path('/api/v1/buckets', bucket)}/replication/resync"
    started = options.request(list[StartedResync], "POST", path, {"destination": to})
    print_items(
        started, {"bucket": "bucket", "resyncing to": "destination"}, as_json=options.as_json
    )
