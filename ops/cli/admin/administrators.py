"""`ostraka admin administrator`: who besides root may administer or observe the store."""

from collections.abc import Sequence
from typing import Annotated, Final

import typer

from ops.admin.access_keys import short_owner
from ops.admin.administrators import AdministratorView
from ops.cli.admin.options import AdminOptions, command
from ops.cli.admin.output import print_json, print_message, print_table
from ops.config.errors import ConfigError

app = typer.Typer(help="Manage named administrators and observers.", no_args_is_help=True)
_PATH: Final = "/api/v1/administrators"


@command(app, "add")
def add_administrator(
    options: AdminOptions,
    user: Annotated[str, typer.Option(help="Name of an IAM user.")] = "",
    account: Annotated[str, typer.Option(help="Name or id of that user's account.")] = "root",
    ldap_user: Annotated[str, typer.Option(help="Name or DN of a directory user.")] = "",
    ldap_group: Annotated[str, typer.Option(metavar="DN", help="A directory group.")] = "",
    claim: Annotated[
        str,
        typer.Option(metavar="NAME=VALUE", help="An OpenID Connect claim, such as groups=storage."),
    ] = "",
    issuer: Annotated[str, typer.Option(metavar="URL", help="The issuer for --claim.")] = "",
    client_id: Annotated[str, typer.Option(help="The client ID for --claim.")] = "",
    observer: Annotated[
        bool, typer.Option("--observer", help="Allow only reading, and show no secrets.")
    ] = False,
) -> None:
    """Let somebody use the admin API, these commands and the console's admin pages.

    Only keys that are created afterwards, and later sign-ins, have these rights.
    """
    names = {"user": user, "ldap-user": ldap_user, "ldap-group": ldap_group, "oidc": claim}
    kinds = [kind for kind, name in names.items() if name]
    if len(kinds) != 1:
        raise ConfigError("give exactly one of --user, --ldap-user, --ldap-group and --claim")
    if not bool(claim) == bool(issuer) == bool(client_id):
        raise ConfigError("give --claim, --issuer and --client-id together")
    if account != "root" and not user:
        raise ConfigError("--account applies only to --user. The rights cover the whole store")
    body = {
        "kind": kinds[0],
        "name": names[kinds[0]],
        "rights": "observer" if observer else "administrator",
        "account": account,
        "issuer": issuer,
        "client_id": client_id,
    }
    grant = options.request(AdministratorView, "POST", _PATH, body)
    if options.as_json:
        print_json(grant)
        return
    print_grants([grant])
    remedy = "Create a key with `ostraka admin access-key create`." if user else "Sign in again."
    print_message(f"Credentials from before the first grant do not have these rights. {remedy}")


@command(app, "list")
def list_administrators(options: AdminOptions) -> None:
    """List the administrators and observers."""
    grants = options.get(list[AdministratorView], _PATH)
    if options.as_json:
        print_json(grants)
    else:
        print_grants(grants)


@command(app, "remove")
def remove_administrator(
    options: AdminOptions,
    grant_id: Annotated[str, typer.Argument(metavar="ID", help="ID of the grant, from the list.")],
) -> None:
    """Take the rights away at once. The keys and sessions keep their S3 permissions."""
    options.delete(_PATH, grant_id)


def print_grants(grants: Sequence[AdministratorView]) -> None:
    rows = ((each.id, each.rights, each.kind, _name(each), each.granted_by) for each in grants)
    print_table(("id", "rights", "kind", "name", "granted by"), rows, optional=("granted by",))


def _name(grant: AdministratorView) -> str:
    if grant.issuer:
        return f"{grant.name} from {grant.issuer} for {grant.client_id}"
    return short_owner(grant.name)
