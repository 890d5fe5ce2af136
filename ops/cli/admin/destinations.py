"""`ostraka admin destination`: webhooks and message brokers for event notifications."""

from pathlib import Path
from typing import Annotated, Any, Final
from urllib.parse import quote

import typer

from ops.cli.admin.client import URL_DEFAULT
from ops.cli.admin.options import Ask, Dir, Json, Url, text_of
from ops.cli.admin.output import print_deleted, print_items

_PATH = "/api/v1/destinations"
_COLUMNS: Final = {"name": "name", "arn": "arn", "address": "url"}


def register(admin: typer.Typer, ask: Ask) -> None:
    """Add the commands."""
    app = typer.Typer(help="Where buckets may send event notifications to.", no_args_is_help=True)
    admin.add_typer(app, name="destination")

    @app.command("create")
    def create(
        name: Annotated[str, typer.Argument(help="Letters, digits, dashes and underscores.")],
        address: Annotated[
            str,
            typer.Argument(
                metavar="ADDRESS", help="Of a webhook (http, https), or a broker and its topic."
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
            typer.Option("--replace", help="Change an existing one; what waits for it is kept."),
        ] = False,
        url: Url = URL_DEFAULT,
        directory: Dir = None,
        as_json: Json = False,
    ) -> None:
        """Create a notification destination, and print the ARN for buckets' rules."""
        document: dict[str, Any] = {"name": name, "url": address, "replace": replace}
        if authorization_file is not None:
            document["authorization"] = text_of(authorization_file).strip()
        made = ask(url, directory, "POST", _PATH, document)
        print_items([made], _COLUMNS, as_json=as_json, single=True)

    @app.command("list")
    def show(url: Url = URL_DEFAULT, directory: Dir = None, as_json: Json = False) -> None:
        """List notification destinations."""
        print_items(ask(url, directory, "GET", _PATH), _COLUMNS, as_json=as_json)

    @app.command("delete")
    def delete(
        name: str, url: Url = URL_DEFAULT, directory: Dir = None, as_json: Json = False
    ) -> None:
        """Delete a destination with its waiting events. Rules that still name it send nothing."""
        ask(url, directory, "DELETE", f"{_PATH}/{quote(name, safe='')}")
        print_deleted(name, as_json=as_json)
