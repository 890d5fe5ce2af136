"""`ostraka admin access-key show` and `revoke`, which need only a key's ID."""

from typing import Annotated, Final

import typer

from ops.admin.access_keys import AccessKeyReport, short_owner
from ops.cli.admin.administrators import print_grants
from ops.cli.admin.iam import ACCESS_KEYS_PATH, AccessKeyId
from ops.cli.admin.options import AdminOptions, named_resource_path
from ops.cli.admin.output import print_fields, print_json, print_message, print_table, time_text
from ops.errors import OperationFailed
from ops.text.language import translate

_REVOCATION_TIMEOUT_SECONDS: Final = 600.0


def show_access_key(options: AdminOptions, access_key: AccessKeyId) -> None:
    """Show any key's owner and last use, and the credentials that came from it."""
    path = named_resource_path(ACCESS_KEYS_PATH, access_key)
    _print_report(options, options.get(AccessKeyReport, path))


def revoke_access_key(
    options: AdminOptions,
    access_key: AccessKeyId,
    with_created: Annotated[
        bool, typer.Option("--with-created", help="Also revoke all keys that came from it.")
    ] = False,
    force: Annotated[
        bool, typer.Option("--force", help="Accept a deleted key that has left no record.")
    ] = False,
) -> None:
    """Disable a leaked key, and permanently end its sessions, including those of roles."""
    path = f"{named_resource_path(ACCESS_KEYS_PATH, access_key)}/revocations"
    body = {"with_created": with_created, "force": force}
    report = options.request(AccessKeyReport, "POST", path, body, _REVOCATION_TIMEOUT_SECONDS)
    _print_report(options, report)
    if report.key.is_store_root:
        raise OperationFailed(
            "the store's root key still works. Run `ostraka admin secrets rotate-root-keys`,"
            " and repeat it with --finish"
        )
    if not with_created and any(each.status != "revoked" for each in report.created_keys):
        print_message("The keys that came from it were not revoked. Add --with-created.", err=True)


def _print_report(options: AdminOptions, report: AccessKeyReport) -> None:
    if options.as_json:
        print_json(report)
        return
    key = report.key
    last_use = _recorded_time(key.last_used_ms)
    print_fields(
        (
            ("access key", key.access_key),
            ("status", key.status),
            ("owner", key.owner or "unknown"),
            ("created", _recorded_time(key.created_ms)),
            ("created by", key.created_by or "unknown"),
            (
                "last used",
                f"{last_use}, or up to 15 minutes later" if key.last_used_ms else last_use,
            ),
            ("sessions ended", time_text(key.sessions_ended_ms) if key.sessions_ended_ms else "no"),
        )
    )
    print_message(
        f"\n{translate('key_report.created' if report.created_keys else 'key_report.none')}"
    )
    if report.created_keys:
        rows = (
            (
                each.access_key,
                each.status,
                short_owner(each.owner) or "unknown",
                _recorded_time(each.created_ms),
                each.created_by or "unknown",
            )
            for each in report.created_keys
        )
        print_table(("access key", "status", "owner", "created", "by"), rows, optional=("by",))
    if report.created_grants:
        print_message(f"\n{translate('key_report.grants')}")
        print_grants(report.created_grants)
    for code in report.caveats:
        print_message(f"\n{translate(f'key_caveats.{code}')}")


def _recorded_time(unix_ms: int | None) -> str:
    return "not recorded" if unix_ms is None else time_text(unix_ms)
