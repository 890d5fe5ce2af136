"""`ostraka admin account` and `ostraka admin kms-key`."""

from typing import Annotated, Final

import typer

from ops.admin.accounts import Account, MasterKey
from ops.cli.admin.options import AdminOptions, command
from ops.cli.admin.output import print_items, print_json, print_table, time_text

_ACCOUNTS_PATH: Final = "/api/v1/accounts"
_COLUMNS: Final = {
    "name": "name",
    "email": "email",
    "account id": "account_id",
    "access key": "access_key",
}
AccountName = Annotated[str, typer.Argument(metavar="NAME", help="Name of the account.")]

account_app = typer.Typer(help="Manage accounts, which own buckets.", no_args_is_help=True)
kms_key_app = typer.Typer(help="Manage the local master keys for SSE-KMS.", no_args_is_help=True)


@command(account_app, "create")
def create_account(
    options: AdminOptions,
    name: AccountName,
    email: Annotated[str, typer.Option(help="Email address, which ACL grants can name.")] = "",
    access_key: Annotated[str | None, typer.Option(help="Access key ID. Default: random.")] = None,
    secret_key: Annotated[str | None, typer.Option(help="Secret key. Default: random.")] = None,
) -> None:
    """Create an account with one access key. The secret is shown once."""
    fields = {"name": name, "email": email, "access_key": access_key, "secret_key": secret_key}
    body = {field: value for field, value in fields.items() if value is not None}
    account = options.request(Account, "POST", _ACCOUNTS_PATH, body)
    columns = _COLUMNS | {"secret key": "secret_key"}
    print_items([account], columns, as_json=options.as_json, single=True)


@command(account_app, "list")
def list_accounts(options: AdminOptions) -> None:
    """List accounts."""
    print_items(options.get(list[Account], _ACCOUNTS_PATH), _COLUMNS, as_json=options.as_json)


@command(account_app, "delete")
def delete_account(options: AdminOptions, name: AccountName) -> None:
    """Delete an account that owns no buckets."""
    options.delete(_ACCOUNTS_PATH, name)


@command(kms_key_app, "create")
def create_key(
    options: AdminOptions,
    key_id: Annotated[
        str,
        typer.Argument(
            metavar="NAME", help="Name of the master key. Requests that name no key use aws/s3."
        ),
    ],
) -> None:
    """Create a master key. It is encrypted with the cluster key and never shown."""
    _print_keys(options, options.request(MasterKey, "POST", "/api/v1/kms-keys", {"key_id": key_id}))


@command(kms_key_app, "list")
def list_keys(options: AdminOptions) -> None:
    """List master keys. The store uses ostraka/sse-s3 for SSE-S3."""
    _print_keys(options, options.get(list[MasterKey], "/api/v1/kms-keys"))


@command(kms_key_app, "rotate")
def rotate_key(
    options: AdminOptions,
    key_id: Annotated[str, typer.Argument(metavar="NAME", help="Name of the master key.")],
) -> None:
    """Add a key version for new objects; older objects stay readable."""
    _print_keys(
        options, options.request(MasterKey, "POST", "/api/v1/kms-key-rotations", {"key_id": key_id})
    )


def _print_keys(options: AdminOptions, keys: MasterKey | list[MasterKey]) -> None:
    if options.as_json:
        print_json(keys)
        return
    print_table(
        ("key", "versions", "created", "newest version"),
        (
            (key.key_id, key.versions, time_text(key.created_ms), time_text(key.rotated_ms))
            for key in (keys if isinstance(keys, list) else [keys])
        ),
        optional=("created",),
    )
