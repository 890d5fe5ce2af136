"""`ostraka admin remote`: other S3 stores that buckets replicate to."""

from pathlib import Path
from typing import Annotated, Any, Final
from urllib.parse import quote

import typer

from gateway.metadata.settings.remotes import REGION_DEFAULT
from ops.cli.admin.client import URL_DEFAULT
from ops.cli.admin.options import Ask, Dir, Json, Url, text_of
from ops.cli.admin.output import print_deleted, print_items

_PATH = "/api/v1/remotes"
_COLUMNS: Final = {
    "name": "name",
    "arn of a bucket": "arn",
    "store": "url",
    "region": "region",
    "access key": "access_key",
}


def register(admin: typer.Typer, ask: Ask) -> None:
    """Add the commands."""
    app = typer.Typer(help="Other stores that buckets may be replicated to.", no_args_is_help=True)
    admin.add_typer(app, name="remote")

    @app.command("create")
    def create(
        name: Annotated[str, typer.Argument(help="Letters, digits, dashes and underscores.")],
        store: Annotated[str, typer.Argument(metavar="STORE", help="Its http(s) address.")],
        access_key: Annotated[str, typer.Option(help="The access key at the remote.")],
        secret_key_file: Annotated[Path, typer.Option(help="File with its secret key.")],
        region: Annotated[str, typer.Option(help="Of the store.")] = REGION_DEFAULT,
        account: Annotated[
            str, typer.Option(help="Only this account's buckets may use it; --replace keeps it.")
        ] = "",
        replace: Annotated[
            bool,
            typer.Option("--replace", help="Change an existing one; what waits for it is kept."),
        ] = False,
        url: Url = URL_DEFAULT,
        directory: Dir = None,
        as_json: Json = False,
    ) -> None:
        """Create a replication remote, and print the ARN for buckets' rules."""
        secret_key = text_of(secret_key_file).strip()
        document: dict[str, Any] = {
            "name": name,
            "url": store,
            "access_key": access_key,
            "secret_key": secret_key,
            "region": region,
            "account": account,
            "replace": replace,
        }
        made = ask(url, directory, "POST", _PATH, document)
        print_items([made], _COLUMNS, as_json=as_json, single=True)

    @app.command("list")
    def show(url: Url = URL_DEFAULT, directory: Dir = None, as_json: Json = False) -> None:
        """List replication remotes."""
        print_items(ask(url, directory, "GET", _PATH), _COLUMNS, as_json=as_json)

    @app.command("delete")
    def delete(
        name: str, url: Url = URL_DEFAULT, directory: Dir = None, as_json: Json = False
    ) -> None:
        """Delete a remote. Rules that still name it replicate nothing."""
        ask(url, directory, "DELETE", f"{_PATH}/{quote(name, safe='')}")
        print_deleted(name, as_json=as_json)
