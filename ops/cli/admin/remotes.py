"""`ostraka admin remote`: other S3 stores that buckets replicate to."""

from pathlib import Path
from typing import Annotated, Final

import typer

from gateway.metadata.settings.remotes import REGION_DEFAULT
from ops.admin.remotes import RemoteView
from ops.cli.admin.options import AdminOptions, command, read_text_file, with_name
from ops.cli.admin.output import print_deleted, print_items

_PATH = "/api/v1/remotes"
_COLUMNS: Final = {
    "name": "name",
    "bucket arn": "arn",
    "store": "url",
    "region": "region",
    "access key": "access_key",
}


app = typer.Typer(help="Manage the remote stores that buckets replicate to.", no_args_is_help=True)


@command(app, "create")
def create(
    options: AdminOptions,
    name: Annotated[str, typer.Argument(help="Letters, digits, dashes and underscores.")],
    store: Annotated[str, typer.Argument(metavar="STORE", help="URL of the remote store.")],
    access_key: Annotated[str, typer.Option(help="Access key for the remote store.")],
    secret_key_file: Annotated[
        Path, typer.Option(help="File with the secret key for the remote store.")
    ],
    region: Annotated[str, typer.Option(help="Region of the remote store.")] = REGION_DEFAULT,
    account: Annotated[
        str,
        typer.Option(help="The only account whose buckets may use the remote. Kept by --replace."),
    ] = "",
    replace: Annotated[
        bool,
        typer.Option("--replace", help="Replace an existing remote and keep its queue."),
    ] = False,
) -> None:
    """Create a replication remote, and print the ARN that buckets' rules use."""
    secret_key = read_text_file(secret_key_file).strip()
    document: dict[str, str | bool] = {
        "name": name,
        "url": store,
        "access_key": access_key,
        "secret_key": secret_key,
        "region": region,
        "account": account,
        "replace": replace,
    }
    created = options.request(RemoteView, "POST", _PATH, document)
    print_items([created], _COLUMNS, as_json=options.as_json, single=True)


@command(app, "list")
def list_remotes(options: AdminOptions) -> None:
    """List replication remotes."""
    print_items(options.request(list[RemoteView], "GET", _PATH), _COLUMNS, as_json=options.as_json)


@command(app, "delete")
def delete(options: AdminOptions, name: str) -> None:
    """Delete a remote. Rules that still name it replicate nothing."""
    options.send("DELETE", with_name(_PATH, name))
    print_deleted(name, as_json=options.as_json)
