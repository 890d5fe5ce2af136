"""`ostraka admin`: operator commands, sent to the admin port as signed requests."""

import functools
import json
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Annotated, Any, ParamSpec
from urllib.parse import quote

import typer

from ops.cli.admin import backup as backup_cli
from ops.cli.admin import cluster as cluster_cli
from ops.cli.admin import destinations as destinations_cli
from ops.cli.admin import doctor as doctor_cli
from ops.cli.admin import drive_adopt
from ops.cli.admin import iam as iam_cli
from ops.cli.admin import limits as limits_cli
from ops.cli.admin import locate as locate_cli
from ops.cli.admin import lost as lost_cli
from ops.cli.admin import metadata as metadata_cli
from ops.cli.admin import migrate as migrate_cli
from ops.cli.admin import orphans as orphans_cli
from ops.cli.admin import rebuild as rebuild_cli
from ops.cli.admin import remotes as remotes_cli
from ops.cli.admin import requests as request_cli
from ops.cli.admin import schemes as scheme_cli
from ops.cli.admin import speedtest as speedtest_cli
from ops.cli.admin import status as status_cli
from ops.cli.admin.client import URL_DEFAULT, Refusal, call
from ops.cli.admin.options import Dir, Json, Url
from ops.cli.admin.output import print_deleted, print_items, print_table
from ops.cli.cluster import exit_with_error
from ops.config.errors import ConfigError

P = ParamSpec("P")

admin = typer.Typer(help="Operator commands.", no_args_is_help=True)
account = typer.Typer(help="Accounts: who may own buckets.", no_args_is_help=True)
admin.add_typer(account, name="account")
kms_key = typer.Typer(help="Master keys of SSE-KMS in the local key ring.", no_args_is_help=True)
admin.add_typer(kms_key, name="kms-key")
bucket = typer.Typer(
    help="Buckets: what they hold, what they may hold, and how.", no_args_is_help=True
)
admin.add_typer(bucket, name="bucket")
cluster_cli.register(admin)
rebuild_cli.register(admin)
orphans_cli.register(admin)
metadata_cli.register(admin)
migrate_cli.register(admin)


def _refusing(asked: Callable[P, Any]) -> Callable[P, Any]:
    """What goes wrong is one sentence, and ends the command."""

    @functools.wraps(asked)
    def ask(*args: P.args, **kwargs: P.kwargs) -> Any:
        try:
            return asked(*args, **kwargs)
        except ConfigError as error:
            raise exit_with_error(error) from None
        except Refusal as error:
            raise exit_with_error(error, status=1) from None

    return ask


_ask = _refusing(call)
iam_cli.register(admin, _ask)
scheme_cli.register(bucket, _ask)
limits_cli.register(admin, bucket, account, _ask)
destinations_cli.register(admin, _ask)
remotes_cli.register(admin, _ask)
locate_cli.register(_ask)
drive_adopt.register(_ask)
lost_cli.register(_ask)
status_cli.register(admin, _ask)
request_cli.register(admin, _ask)
doctor_cli.register(admin, _ask)
speedtest_cli.register(admin)
backup_cli.register(admin, _ask)


@account.command("create")
def create_account(
    name: str,
    email: Annotated[str, typer.Option(help="For people and ACL grants.")] = "",
    access_key: Annotated[str | None, typer.Option(help="Default: random.")] = None,
    secret_key: Annotated[str | None, typer.Option(help="Default: random.")] = None,
    url: Url = URL_DEFAULT,
    directory: Dir = None,
    as_json: Json = False,
) -> None:
    """Create an account with one access key. The secret is shown once."""
    document = {"name": name, "email": email}
    if access_key is not None:
        document["access_key"] = access_key
    if secret_key is not None:
        document["secret_key"] = secret_key
    _show([_ask(url, directory, "POST", "/api/v1/accounts", document)], as_json, single=True)


@account.command("list")
def list_accounts(url: Url = URL_DEFAULT, directory: Dir = None, as_json: Json = False) -> None:
    """List accounts."""
    _show(_ask(url, directory, "GET", "/api/v1/accounts"), as_json, single=False)


@account.command("delete")
def delete_account(
    name: str, url: Url = URL_DEFAULT, directory: Dir = None, as_json: Json = False
) -> None:
    """Delete an account that owns no buckets."""
    _ask(url, directory, "DELETE", f"/api/v1/accounts/{quote(name, safe='')}")
    print_deleted(name, as_json=as_json)


def _show(accounts: list[dict[str, str]], as_json: bool, *, single: bool) -> None:
    fields = ["name", "email", "account_id", "access_key"]
    if accounts and "secret_key" in accounts[0]:
        fields.append("secret_key")
    print_items(accounts, {field: field for field in fields}, as_json=as_json, single=single)


@kms_key.command("create")
def create_kms_key(
    key_id: Annotated[
        str, typer.Argument(help="What requests name it by; aws/s3 serves those that name none.")
    ],
    url: Url = URL_DEFAULT,
    directory: Dir = None,
    as_json: Json = False,
) -> None:
    """Create a master key. It is sealed with the cluster key and never shown."""
    made = _ask(url, directory, "POST", "/api/v1/kms-keys", {"key_id": key_id})
    _show_kms_keys([made], as_json, single=True)


@kms_key.command("list")
def list_kms_keys(url: Url = URL_DEFAULT, directory: Dir = None, as_json: Json = False) -> None:
    """List master keys; ostraka/sse-s3 is the store's own."""
    _show_kms_keys(_ask(url, directory, "GET", "/api/v1/kms-keys"), as_json, single=False)


@kms_key.command("rotate")
def rotate_kms_key(
    key_id: str, url: Url = URL_DEFAULT, directory: Dir = None, as_json: Json = False
) -> None:
    """Add a key version for new objects; older objects stay readable."""
    made = _ask(url, directory, "POST", "/api/v1/kms-key-rotations", {"key_id": key_id})
    _show_kms_keys([made], as_json, single=True)


def _show_kms_keys(keys: list[dict[str, Any]], as_json: bool, *, single: bool) -> None:
    if as_json:
        typer.echo(json.dumps(keys[0] if single else keys))
        return
    rows = []
    for key in keys:
        made, rotated = (
            datetime.fromtimestamp(key[name] / 1000, UTC).isoformat(timespec="seconds")
            for name in ("created_ms", "rotated_ms")
        )
        rows.append((key["key_id"], key["versions"], made, rotated))
    print_table(("key", "versions", "created", "newest version"), rows)
