"""`ostraka admin destination`: webhooks and message brokers for event notifications."""

from pathlib import Path
from typing import Annotated, Final

import typer

from ops.admin.destinations import DestinationView
from ops.cli.admin.options import AdminOptions, command, read_text_file, with_name
from ops.cli.admin.output import print_deleted, print_items

_PATH = "/api/v1/destinations"
_COLUMNS: Final = {"name": "name", "arn": "arn", "address": "url"}


app = typer.Typer(help="Manage the destinations of event notifications.", no_args_is_help=True)


@command(app, "create")
def create(
    options: AdminOptions,
    name: Annotated[str, typer.Argument(help="Letters, digits, dashes and underscores.")],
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
        document["authorization"] = read_text_file(authorization_file).strip()
    created = options.request(DestinationView, "POST", _PATH, document)
    print_items([created], _COLUMNS, as_json=options.as_json, single=True)


@command(app, "list")
def list_destinations(options: AdminOptions) -> None:
    """List notification destinations."""
    print_items(
        options.request(list[DestinationView], "GET", _PATH), _COLUMNS, as_json=options.as_json
    )


@command(app, "delete")
def delete(options: AdminOptions, name: str) -> None:
    """Delete a destination with its waiting events. Rules that still name it send nothing."""
    options.send("DELETE", with_name(_PATH, name))
    print_deleted(name, as_json=options.as_json)
