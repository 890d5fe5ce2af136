"""`ostraka admin ldap`: the directory's settings, users and policy attachments."""

from pathlib import Path
from typing import Annotated, Final

import typer

from gateway.domain.ldap.settings import CA_SETTING, PASSWORD_SETTING, SETTING_NAMES
from gateway.ldap.recheck import RecheckResult
from ops.admin.ldap import LdapAttachmentView, LdapSettingsView, LdapTestResult, LdapUserView
from ops.cli.admin.options import AdminOptions, command, path_with_query
from ops.cli.admin.output import (
    escape_unprintable,
    print_fields,
    print_json,
    print_message,
    print_outcome,
    print_table,
)
from ops.config.errors import ConfigError
from ops.errors import OperationFailed
from placement.runtime.user_files import read_secret_file, read_text_file

LDAP_PATH: Final = "/api/v1/ldap"
DIRECTORY_TIMEOUT_SECONDS: Final = 60.0
_SYNC_TIMEOUT_SECONDS: Final = 3600.0
_SETTINGS_HELP: Final = "Settings to change. An empty value restores the default. Names: " + (
    ", ".join(each for each in SETTING_NAMES if each not in (PASSWORD_SETTING, CA_SETTING)) + "."
)

Policies = Annotated[list[str], typer.Argument(metavar="POLICY...", help="Names of the policies.")]
UserOption = Annotated[str, typer.Option(metavar="USER", help="Name or DN of a directory user.")]
GroupOption = Annotated[str, typer.Option(metavar="DN", help="DN of a directory group.")]

app = typer.Typer(help="Manage users in LDAP or Active Directory.", no_args_is_help=True)


@command(app, "set")
def change_settings(
    options: AdminOptions,
    settings: Annotated[
        list[str] | None, typer.Argument(metavar="NAME=VALUE", help=_SETTINGS_HELP)
    ] = None,
    password_file: Annotated[
        Path | None, typer.Option(help="File with the password of the lookup account.")
    ] = None,
    ca_file: Annotated[
        Path | None,
        typer.Option(help="File with the CA certificates of the servers. Default: the system's."),
    ] = None,
) -> None:
    """Configure the directory. The settings are tested first, and apply without a restart."""
    if not all("=" in each for each in settings or ()):
        raise ConfigError("each setting must have the form NAME=VALUE")
    changes = dict(each.split("=", 1) for each in settings or ())
    if PASSWORD_SETTING in changes:
        raise ConfigError(
            "other users can see the command line: give the password with --password-file"
        )
    if password_file is not None:
        changes[PASSWORD_SETTING] = read_secret_file(password_file)
    if ca_file is not None:
        changes[CA_SETTING] = read_text_file(ca_file)
    if not changes:
        raise ConfigError("no setting was given: see `ostraka admin ldap set --help`")
    document = {"settings": changes}
    saved = options.request(
        LdapSettingsView, "PUT", f"{LDAP_PATH}/settings", document, DIRECTORY_TIMEOUT_SECONDS
    )
    _print_settings(saved.settings, as_json=options.as_json)


@command(app, "show")
def show_settings(options: AdminOptions) -> None:
    """Show the directory's settings, without the password."""
    found = options.get(LdapSettingsView, f"{LDAP_PATH}/settings")
    _print_settings(found.settings, as_json=options.as_json)


def _print_settings(settings: dict[str, str], *, as_json: bool) -> None:
    if as_json or not settings:
        print_outcome(settings, "No LDAP directory is configured.", as_json=as_json)
    else:
        print_fields(
            (name, "(set)" if name == CA_SETTING else settings[name])
            for name in SETTING_NAMES
            if name in settings
        )


@command(app, "remove")
def remove_settings(options: AdminOptions) -> None:
    """Remove the settings. Attachments and keys are kept, but grant nothing without a directory."""
    options.send("DELETE", f"{LDAP_PATH}/settings")
    message = "Removed the LDAP settings. Directory users have no access now."
    print_outcome({"deleted": "ldap"}, message, as_json=options.as_json)


@command(app, "test")
def check_settings(
    options: AdminOptions,
    user: Annotated[
        str, typer.Argument(metavar="[USER]", help="Name or DN of a user to look up.")
    ] = "",
) -> None:
    """Test every server, and show a user's groups and policies. Fails if any server fails."""
    path = path_with_query(f"{LDAP_PATH}/test", {"user": user})
    result = options.request(LdapTestResult, "GET", path, None, DIRECTORY_TIMEOUT_SECONDS)
    if options.as_json:
        print_json(result)
    else:
        print_fields(_describe_test(result))
    if failed := [each.address for each in result.servers if each.error]:
        raise OperationFailed(f"these LDAP servers do not work: {', '.join(failed)}")


def _describe_test(result: LdapTestResult) -> list[tuple[str, str]]:
    fields = []
    for server in result.servers:
        fields.append(("server", f"{server.address}: {server.error or 'ok'}"))
        fields += [("warning", each) for each in server.warnings]
    if (user := result.user) is not None:
        fields += [("user", user.dn), ("state", user.state)]
        fields += [("group", each) for each in user.groups]
        fields += [
            ("policies", f"{', '.join(each.policies)} (from {each.dn}) {each.note}")
            for each in result.attachments
        ] or [("policies", "none, so the user cannot sign in")]
    return fields


@command(app, "sync")
def sync_users(
    options: AdminOptions,
    force: Annotated[
        bool,
        typer.Option(
            "--force",
            help="Treat users and memberships as removed even if most or all are missing.",
        ),
    ] = False,
) -> None:
    """Recheck the users who have sessions or access keys now, as the keeper does regularly."""
    result = options.request(
        RecheckResult, "POST", f"{LDAP_PATH}/syncs", {"force": force}, _SYNC_TIMEOUT_SECONDS
    )
    message = f"Users checked: {result.checked}. Changed: {result.changed}."
    print_outcome(result, message, as_json=options.as_json)
    if result.error:
        raise OperationFailed(f"not all users could be checked: {result.error}")
    if result.held:
        raise OperationFailed(
            f"{result.held} users are missing at once, and keep their access:"
            " if they were really removed, add --force"
        )


@command(app, "users")
def list_users(options: AdminOptions) -> None:
    """List the users who have had a session or an access key, as of their last recheck."""
    users = options.get(list[LdapUserView], f"{LDAP_PATH}/users")
    if options.as_json:
        print_json(users)
    else:
        rows = ((each.name, each.state, len(each.groups), each.dn) for each in users)
        print_table(("name", "state", "groups", "dn"), rows)


@command(app, "attach")
def attach_policies(
    options: AdminOptions, policies: Policies, user: UserOption = "", group: GroupOption = ""
) -> None:
    """Attach policies to a directory user or group."""
    document = _attachment_request(policies, user, group)
    options.send("POST", f"{LDAP_PATH}/attachments", document, DIRECTORY_TIMEOUT_SECONDS)
    message = f"attached {', '.join(policies)} to {user or group}"
    print_outcome(document, message, as_json=options.as_json)
    path = path_with_query(f"{LDAP_PATH}/attachments", {"verify": user or group})
    for each in options.get(list[LdapAttachmentView], path):
        if each.note:
            print_message(f"warning: {escape_unprintable(each.note)}", err=True)


@command(app, "detach")
def detach_policies(
    options: AdminOptions, policies: Policies, user: UserOption = "", group: GroupOption = ""
) -> None:
    """Detach policies from a directory user or group."""
    document = _attachment_request(policies, user, group)
    options.send("POST", f"{LDAP_PATH}/detachments", document, DIRECTORY_TIMEOUT_SECONDS)
    message = f"detached {', '.join(policies)} from {user or group}"
    print_outcome(document, message, as_json=options.as_json)


def _attachment_request(policies: list[str], user: str, group: str) -> dict[str, object]:
    if bool(user) == bool(group):
        raise ConfigError("give either --user or --group")
    return {"kind": "user" if user else "group", "name": user or group, "policies": policies}


@command(app, "attachments")
def list_attachments(options: AdminOptions) -> None:
    """List the policies that are attached to directory users and groups."""
    found = options.get(list[LdapAttachmentView], f"{LDAP_PATH}/attachments")
    if options.as_json:
        print_json(found)
    else:
        rows = (
            (each.kind, each.dn, f"{', '.join(each.policies)} {each.note}".strip())
            for each in found
        )
        print_table(("kind", "dn", "policies"), rows)
