"""`ostraka admin bucket`, `quota` and `settings`."""

import json
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated, Any
from urllib.parse import quote as quoted

import typer
from typer.core import TyperGroup

from ops.cli.admin.client import URL_DEFAULT
from ops.cli.admin.options import Ask, Dir, Json, Url
from ops.cli.admin.output import print_table
from ops.cli.cluster import exit_with_error
from ops.text.units import parse_size, size_text

MaxBytes = Annotated[
    str | None, typer.Option(metavar="SIZE", help="Bytes, as 10GiB or 500MB. Default: no limit.")
]
MaxObjects = Annotated[int | None, typer.Option(help="Objects and versions. Default: no limit.")]


class SetByDefault(TyperGroup):
    """A group in which whatever names no command is what `set` is for: `quota BUCKET --max-bytes 1`
    is `quota set BUCKET --max-bytes 1`."""

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        """See click, of which typer brings its own copy or not."""
        if args and args[0] not in self.commands and not args[0].startswith("-"):
            args = ["set", *args]
        return super().resolve_command(ctx, args)


def register(admin: typer.Typer, bucket: typer.Typer, account: typer.Typer, ask: Ask) -> None:
    """Add these commands to `ostraka admin`, its `bucket` and its `account`."""
    _buckets(bucket, ask)
    bucket.add_typer(
        _quota(ask, "/api/v1/buckets", "BUCKET", "a bucket", _show_bucket), name="quota"
    )
    account.add_typer(
        _quota(
            ask, "/api/v1/accounts", "NAME", "all buckets of an account together", _show_account
        ),
        name="quota",
    )
    settings = typer.Typer(help="What holds for the whole store.", no_args_is_help=True)
    _settings(settings, ask)
    admin.add_typer(settings, name="settings")


def _buckets(app: typer.Typer, ask: Ask) -> None:
    @app.command("list")
    def show_all(url: Url = URL_DEFAULT, directory: Dir = None, as_json: Json = False) -> None:
        """List buckets, with usage where the keeper counts it."""
        found: list[dict[str, Any]] = []
        more, after = True, ""
        while more:
            page = ask(url, directory, "GET", f"/api/v1/buckets?after={quoted(after, safe='')}")
            found += page["buckets"]
            more, after = page["more"], found[-1]["name"] if found else ""
        if as_json:
            typer.echo(json.dumps(found))
            return
        print_table(
            ("bucket", "account", "versioning", "objects", "size", "quota"),
            (
                (
                    *(each["name"], each["owner"], each["versioning"]),
                    *_held(each["held"]),
                    _limit(each["quota"]),
                )
                for each in found
            ),
        )

    @app.command("show")
    def show_one(
        bucket: str, url: Url = URL_DEFAULT, directory: Dir = None, as_json: Json = False
    ) -> None:
        """Show a bucket and what it holds."""
        path = f"/api/v1/buckets/{quoted(bucket, safe='')}"
        _show_bucket(ask(url, directory, "GET", path), as_json)


def _show_bucket(bucket: dict[str, Any], as_json: bool) -> None:
    if as_json:
        typer.echo(json.dumps(bucket))
        return
    made = datetime.fromtimestamp(bucket["created_ms"] / 1000, UTC).isoformat(timespec="seconds")
    typer.echo(f"bucket {bucket['name']} of account {bucket['owner']}, made {made}")
    typer.echo(f"  region      {bucket['region']}")
    typer.echo(f"  versioning  {bucket['versioning'] or 'off'}")
    typer.echo(f"  quota       {_limit(bucket['quota']) or 'none'}")
    held = bucket["held"]
    if held is None:
        return
    if held["source"] == "at least":
        typer.echo("  it holds at least (there is too much to be counted now):")
    for what, number, size in (
        ("objects", "objects", "size_bytes"),
        ("versions", "noncurrent", "noncurrent_bytes"),
        ("parts", "parts", "parts_bytes"),
    ):
        typer.echo(f"  {what:<10}  {held[number]}, {size_text(held[size], binary=True)}")


def _show_account(account: dict[str, Any], as_json: bool) -> None:
    if as_json:
        typer.echo(json.dumps(account))
        return
    typer.echo(f"account {account['name']} ({account['account_id']})")
    typer.echo(f"  quota    {_limit(account['quota']) or 'none'}")
    if account["quota"] is not None:
        typer.echo(f"  objects  {account['objects']}")
        typer.echo(f"  size     {size_text(account['size_bytes'], binary=True)}")


def _held(held: dict[str, Any] | None) -> tuple[str, str]:
    if held is None:
        return "", ""
    size = held["size_bytes"] + held["noncurrent_bytes"] + held["parts_bytes"]
    return str(held["objects"] + held["noncurrent"]), size_text(size, binary=True)


def _limit(quota: dict[str, Any] | None) -> str:
    if quota is None:
        return ""
    words = []
    if quota["max_bytes"] is not None:
        words.append(size_text(quota["max_bytes"], binary=True))
    if quota["max_objects"] is not None:
        words.append(f"{quota['max_objects']} objects")
    return ", ".join(words)


def _quota(
    ask: Ask, root: str, metavar: str, of: str, show: Callable[[dict[str, Any], bool], None]
) -> typer.Typer:
    """The commands of one kind of quota."""
    app = typer.Typer(cls=SetByDefault, help=f"How much {of} may hold.", no_args_is_help=True)
    Name = Annotated[str, typer.Argument(metavar=metavar)]  # noqa: N806 - a type

    def run(
        url: str, directory: Path | None, method: str, name: str, document: dict[str, Any] | None
    ) -> Any:
        path = f"{root}/{quoted(name, safe='')}/quota"
        return ask(url, directory, method, path, document)

    @app.command("set", help=f"Set the quota of {of}. A limit that is not given is removed.")
    def set_quota(
        name: Name,
        max_bytes: MaxBytes = None,
        max_objects: MaxObjects = None,
        url: Url = URL_DEFAULT,
        directory: Dir = None,
        as_json: Json = False,
    ) -> None:
        if max_bytes is None and max_objects is None:
            raise exit_with_error(
                "give --max-bytes, --max-objects or both; `clear` takes a quota away"
            )
        try:
            size_bytes = None if max_bytes is None else parse_size(max_bytes)
        except ValueError as error:
            raise exit_with_error(error) from None
        if max_objects is not None and max_objects < 0:
            raise exit_with_error("--max-objects is a number from 0 on")
        document = {"max_bytes": size_bytes, "max_objects": max_objects}
        show(run(url, directory, "PUT", name, document), as_json)

    @app.command("show", help=f"Show quota and usage of {of}.")
    def show_quota(
        name: Name, url: Url = URL_DEFAULT, directory: Dir = None, as_json: Json = False
    ) -> None:
        show(run(url, directory, "GET", name, None), as_json)

    @app.command("clear", help="Remove the quota.")
    def clear_quota(
        name: Name, url: Url = URL_DEFAULT, directory: Dir = None, as_json: Json = False
    ) -> None:
        show(run(url, directory, "DELETE", name, None), as_json)

    return app


def _settings(app: typer.Typer, ask: Ask) -> None:
    path = "/api/v1/settings"

    @app.command("show")
    def show(url: Url = URL_DEFAULT, directory: Dir = None, as_json: Json = False) -> None:
        """Show the settings of the whole store."""
        _show_settings(ask(url, directory, "GET", path), as_json)

    @app.command("set")
    def change(
        default_encryption: Annotated[
            str | None,
            typer.Option(help="AES256: SSE-S3 for buckets without a rule of their own. Or none."),
        ] = None,
        bucket_metrics: Annotated[
            int | None,
            typer.Option(help="Show the N largest buckets in metrics. 0: none."),
        ] = None,
        orphan_retention_hours: Annotated[
            float | None,
            typer.Option(help="Hours to keep shards that no record refers to. Initially 72."),
        ] = None,
        url: Url = URL_DEFAULT,
        directory: Dir = None,
        as_json: Json = False,
    ) -> None:
        """Change settings of the whole store. Gateways follow at once."""
        given = {
            "default_encryption": default_encryption,
            "bucket_metrics": bucket_metrics,
            "orphan_retention_hours": orphan_retention_hours,
        }
        document = {name: value for name, value in given.items() if value is not None}
        if not document:
            raise exit_with_error(
                "give --default-encryption, --bucket-metrics or --orphan-retention-hours"
            )
        _show_settings(ask(url, directory, "PUT", path, document), as_json)


def _show_settings(settings: dict[str, Any], as_json: bool) -> None:
    if as_json:
        typer.echo(json.dumps(settings))
        return
    typer.echo(f"default encryption  {settings['default_encryption']}")
    typer.echo(f"bucket metrics      {settings['bucket_metrics'] or 'none'}")
    if (hours := settings.get("orphan_retention_hours")) is not None:
        typer.echo(f"orphan retention    {hours:g} hours")
