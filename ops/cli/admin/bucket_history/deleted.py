"""`ostraka admin bucket deleted`, `undelete` and `discard`."""

from collections.abc import Sequence
from typing import Annotated, Final

import typer

from gateway.domain import requesters
from ops.admin.bucket_history.deleted_buckets import (
    DeletedBucketPage,
    DeletedBucketView,
    UndeletedBucket,
)
from ops.admin.bucket_history.models import RewindView
from ops.cli.admin.bucket_history.prompts import (
    UndoneRequesters,
    WithSettings,
    Yes,
    bucket_path,
    confirm_data_loss,
    join_requesters,
    local_time_text,
    rewind_command,
)
from ops.cli.admin.bucket_history.rewind import follow_rewind, print_rewind_result
from ops.cli.admin.options import AdminOptions, Bucket
from ops.cli.admin.output import (
    escape_unprintable,
    print_json,
    print_message,
    print_outcome,
    print_table,
)
from ops.config.errors import ConfigError
from ops.config.past_times import parse_past_time_us
from ops.errors import OperationFailed, convert_errors
from ops.text.units import size_text

_DELETED_BUCKETS_PATH: Final = "/api/v1/deleted-buckets"
_UNDELETE_TIMEOUT_SECONDS: Final = 3600.0

DeletedId = Annotated[
    str | None,
    typer.Option(
        "--id", metavar="ID", help="ID of the deleted bucket, if several have the same name."
    ),
]


def list_deleted(options: AdminOptions) -> None:
    """List the deleted buckets that can be brought back, and who deleted them."""
    buckets, _ = _read_deleted(options)
    if options.as_json:
        print_json(buckets)
    else:
        _print_buckets(buckets)


def undelete_bucket(
    options: AdminOptions,
    bucket: Bucket,
    new_name: Annotated[
        str | None, typer.Option("--as", metavar="OTHER", help="Give the bucket this name.")
    ] = None,
    to: Annotated[
        str | None,
        typer.Option(
            metavar="TIME",
            help="Restore the objects of this time, such as '2h ago'. Default: just before the"
            " deletes that emptied the bucket.",
        ),
    ] = None,
    by: UndoneRequesters = None,
    settings: WithSettings = False,
    bucket_id: DeletedId = None,
) -> None:
    """Bring back a deleted bucket and its objects. It must have had the store's default history."""
    if new_name == "":
        raise ConfigError("--as is empty; give a name, or leave the option out")
    deleted, now_us = _find_deleted(options, bucket, bucket_id)
    with convert_errors(ValueError, to=ConfigError):
        time_us = None if to is None else parse_past_time_us(to, now_us)
    path = f"{_DELETED_BUCKETS_PATH}/{deleted.id}/undelete"
    body = {
        "name": escape_unprintable(new_name or ""),
        "time_us": time_us,
        "by": join_requesters(by),
        "with_settings": settings,
    }
    undeleted = options.request(UndeletedBucket, "POST", path, body, _UNDELETE_TIMEOUT_SECONDS)
    if not options.as_json:
        _print_undeleted(deleted, undeleted, is_time_given=to is not None)
    rewind = None
    if undeleted.rewind_id is not None:
        path = bucket_path(undeleted.bucket, f"rewinds/{undeleted.rewind_id}")
        rewind = follow_rewind(options, options.get(RewindView, path))
    if options.as_json:
        print_json({"undeleted": undeleted, "rewind": rewind})
    elif rewind is not None:
        print_rewind_result(options, rewind)
    _warn_of_earlier_deletes(options, undeleted)
    if rewind is not None and not rewind.is_complete:
        raise typer.Exit(1)


def discard_bucket(
    options: AdminOptions, bucket: Bucket, bucket_id: DeletedId = None, yes: Yes = False
) -> None:
    """Permanently erase a deleted bucket before its time, to free its space."""
    deleted, _ = _find_deleted(options, bucket, bucket_id)
    if not yes:
        confirm_data_loss(
            f"This erases the deleted bucket {deleted.name}, with its snapshots and at least"
            f" {size_text(deleted.size_bytes)} of objects. It can then no longer be undeleted."
        )
    options.send("DELETE", f"{_DELETED_BUCKETS_PATH}/{deleted.id}")
    message = f"discarded bucket {deleted.name}; its space returns over the next minutes"
    print_outcome(deleted, message, as_json=options.as_json)


def _read_deleted(options: AdminOptions) -> tuple[list[DeletedBucketView], int]:
    """Return all deleted buckets in the order of their deletion, and the store's time."""
    pages = list(
        options.pages(DeletedBucketPage, _DELETED_BUCKETS_PATH, {}, lambda page: page.next)
    )
    buckets = (bucket for page in pages for bucket in page.buckets)
    return sorted(buckets, key=lambda each: each.deleted_us), pages[-1].now_us


def _find_deleted(
    options: AdminOptions, name: str, bucket_id: str | None
) -> tuple[DeletedBucketView, int]:
    """Return the deleted bucket that the arguments name and the store's time, or exit."""
    buckets, now_us = _read_deleted(options)
    found = [each for each in buckets if each.name == name and bucket_id in (None, each.id)]
    if not found:
        wanted = escape_unprintable(name if bucket_id is None else f"{name} with ID {bucket_id}")
        raise OperationFailed(
            f"there is no deleted bucket {wanted}. Only buckets with the store's default history"
            " are kept; list them with `ostraka admin bucket deleted`"
        )
    if len(found) > 1:
        if not options.as_json:
            _print_buckets(found)
        message = f"{len(found)} deleted buckets are named {name}: choose one with --id"
        raise OperationFailed(message)
    return found[0], now_us


def _print_buckets(buckets: Sequence[DeletedBucketView]) -> None:
    print_table(
        ("bucket", "ID", "account", "deleted", "by", "size", "kept until"),
        (
            (
                each.name,
                each.id,
                each.owner,
                local_time_text(each.deleted_us),
                each.deleted_by,
                size_text(each.size_bytes),
                local_time_text(each.expires_us),
            )
            for each in buckets
        ),
        optional=("account", "kept until"),
    )


def _print_undeleted(
    deleted: DeletedBucketView, undeleted: UndeletedBucket, *, is_time_given: bool
) -> None:
    print_message(
        f"bucket {undeleted.bucket} is back; {escape_unprintable(deleted.deleted_by)} deleted it"
        f" at {local_time_text(deleted.deleted_us)}"
    )
    if undeleted.settings:
        print_message(f"check these settings, which apply again: {', '.join(undeleted.settings)}")
    if undeleted.dropped_settings:
        print_message(f"removed because of the new name: {', '.join(undeleted.dropped_settings)}")
    if undeleted.time_us is None:
        print_message("its history has no objects that clients or lifecycle rules deleted")
    else:
        reason = "" if is_time_given else ", just before the deletes that emptied it"
        print_message(f"rewind to {local_time_text(undeleted.time_us)}{reason}")


def _warn_of_earlier_deletes(options: AdminOptions, undeleted: UndeletedBucket) -> None:
    if undeleted.other_deletes:
        print_message(
            "warning: deletes in the hour before that time are not undone:"
            f" {undeleted.other_deletes:,}. To undo them too, find their time with"
            f" `ostraka admin bucket changes {undeleted.bucket} --summary`, and run:",
            err=True,
        )
        arguments = ("--to", "TIME", "--by", requesters.ANY_DELETER)
        typer.echo(f"  {rewind_command(options, undeleted.bucket, *arguments)}", err=True)
    if undeleted.may_be_incomplete:
        print_message("warning: any objects that were deleted earlier have expired", err=True)
