"""`ostraka admin bucket rewind`."""

import json
import time
from dataclasses import asdict, astuple, dataclass, replace
from typing import Annotated, Any, Final

import typer

from gateway.metadata.history_format.rewind_records import DONE, FAILED, RUNNING
from gateway.s3.history_names import is_snapshot_name
from ops.admin.bucket_history.models import (
    BucketHistoryView,
    BucketSnapshotView,
    RewindPreview,
    RewindRequest,
    RewindSettings,
    RewindTotals,
    RewindView,
    datetime_from_us,
)
from ops.cli.admin.bucket_history.prompts import (
    UndoneRequesters,
    WithSettings,
    bucket_path,
    join_requesters,
    local_time_text,
    rewind_command,
)
from ops.cli.admin.client import AdminRequestError
from ops.cli.admin.options import AdminOptions, Bucket
from ops.cli.admin.output import escape_unprintable, print_json, print_message
from ops.cli.progress import ProgressDisplay
from ops.config.errors import ConfigError
from ops.config.past_times import parse_past_time_us
from ops.errors import OperationFailed
from ops.text.units import count_text, size_text

_POLL_SECONDS_FIRST: Final = 0.05
_POLL_SECONDS_MAX: Final = 0.5
_INTERRUPTED_EXIT_CODE: Final = 130
_FUTURE_DATES_WARNING: Final = (
    "warning: a wrong clock has dated part of this history in the future, so this time may select"
    " the wrong state. Check the objects, or rewind to a snapshot"
)
_APPENDED_REMEDY: Final = (
    "the keys that others appended to are still damaged, because restoring them would drop those"
    " appends. Download each one, rewind it with --key and without --by, then append the good data"
    " again"
)
_TARGET_MISSING_MESSAGE: Final = "give the time or snapshot with --to, like --to '2h ago'"


@dataclass(frozen=True, slots=True, kw_only=True)
class _RewindPollingOptions(AdminOptions):
    """Admin options for polling a rewind. Their errors add that the rewind continues."""

    def explain_error(self, error: AdminRequestError, body: Any) -> str:
        reason = str(error).removesuffix(".")
        if error.code == "no_such_rewind":
            return f"{reason}. It has stopped before its end; start it again"
        return f"{reason}. The rewind continues; run the command with only the bucket to follow it"


def rewind_bucket(
    options: AdminOptions,
    bucket: Bucket,
    to: Annotated[
        str | None,
        typer.Option(
            metavar="TIME|SNAPSHOT",
            help="A snapshot, or a time such as '2h ago', 09:30, 'yesterday 18:00' or"
            " '2027-01-31 09:30'. A time without a zone is local. Without --to, the command follows"
            " the latest rewind.",
        ),
    ] = None,
    prefix: Annotated[
        str | None, typer.Option(help="Rewind only the keys with this prefix.")
    ] = None,
    key: Annotated[str | None, typer.Option(help="Rewind only this key.")] = None,
    into: Annotated[
        str | None,
        typer.Option(
            metavar="BUCKET",
            help="Restore the objects into this bucket instead. Objects that it has are kept.",
        ),
    ] = None,
    by: UndoneRequesters = None,
    settings: WithSettings = False,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="List the changes without making them.")
    ] = False,
    cancel: Annotated[bool, typer.Option("--cancel", help="Stop the running rewind.")] = False,
) -> None:
    """Put a bucket's objects back as they were at a time or snapshot. This can be undone."""
    scope = {"prefix": prefix, "key": key, "into": into}
    for name, value in scope.items():
        if value == "":  # an unset shell variable must not rewind the whole bucket
            raise ConfigError(f"--{name} is empty; give a value, or leave the option out")
        if value and value != value.encode(errors="replace").decode():
            raise ConfigError(f"--{name} is not valid UTF-8")
    if to is None and (prefix or key or into or by or settings or dry_run):
        raise ConfigError(_TARGET_MISSING_MESSAGE)
    if to is not None and cancel:
        raise ConfigError("--cancel stops the running rewind, and takes no --to")
    path = bucket_path(bucket, "rewinds")
    if to is None:
        rewind = _latest_rewind(options, bucket, must_run=cancel)
        if cancel:
            rewind = options.request(RewindView, "POST", f"{path}/{rewind.id}/cancel")
    else:
        target = _parse_target(options, bucket, to)
        request = replace(
            target,
            prefix=prefix or "",
            key=key or "",
            into=into or "",
            by=join_requesters(by),
            with_settings=settings,
        )
        if dry_run:
            _print_preview(options, bucket, request)
            return
        rewind = options.request(RewindView, "POST", path, _non_default_fields(request))
    if not options.as_json:
        print_message(f"rewind of {_rewind_text(bucket, rewind, rewind.time_us)}")
    rewind = follow_rewind(options, rewind)
    print_rewind_result(options, rewind)
    if not cancel and not rewind.is_complete:
        raise typer.Exit(1)


def _non_default_fields(request: RewindRequest) -> dict[str, object]:
    """Leave out the defaults, because an earlier release rejects fields that it does not know."""
    defaults = asdict(RewindRequest())
    return {name: value for name, value in asdict(request).items() if value != defaults[name]}


def _latest_rewind(options: AdminOptions, bucket: str, *, must_run: bool) -> RewindView:
    rewinds = options.get(list[RewindView], bucket_path(bucket, "rewinds"))
    for rewind in rewinds:
        if rewind.state == RUNNING:
            return rewind
    if must_run:
        raise OperationFailed(f"no rewind of bucket {bucket} is running")
    if not rewinds:
        raise ConfigError(_TARGET_MISSING_MESSAGE)
    return rewinds[0]


def _parse_target(options: AdminOptions, bucket: str, text: str) -> RewindRequest:
    """Read `--to` as a snapshot if the bucket has one of that name, and otherwise as a time."""
    if is_snapshot_name(text):
        path = bucket_path(bucket, "snapshots")
        if any(each.name == text for each in options.get(list[BucketSnapshotView], path)):
            return RewindRequest(snapshot=text)
    history = options.get(BucketHistoryView, bucket_path(bucket, "history"))
    try:
        time_us = parse_past_time_us(text, history.now_us)
    except ValueError as error:
        if is_snapshot_name(text):
            raise ConfigError(f"bucket {bucket} has no snapshot {text}, and {error}") from None
        raise ConfigError(str(error)) from None
    if history.earliest_us is not None and time_us < history.earliest_us:
        raise OperationFailed(
            f"--to means {local_time_text(time_us)}, but the history of bucket {bucket} begins at"
            f" {local_time_text(history.earliest_us + 999_999)}: choose a later time, or a snapshot"
        )
    return RewindRequest(time_us=time_us)


def _rewind_text(bucket: str, request: RewindRequest | RewindView, time_us: int) -> str:
    subject = f"bucket {bucket}"
    if request.key or request.prefix:
        subject = f"{bucket}/{request.key or request.prefix + '*'}"
    when = local_time_text(time_us)
    target = f"snapshot {request.snapshot} ({when})" if request.snapshot else when
    into = f", into bucket {request.into}" if request.into else ""
    by = f", undoing only the changes by {', '.join(request.by.split())}" if request.by else ""
    return escape_unprintable(f"{subject} to {target}{into}{by}")


def _print_preview(options: AdminOptions, bucket: str, request: RewindRequest) -> None:
    """Print what a rewind would change, one page at a time to limit memory use."""
    query = {name: str(value) for name, value in _non_default_fields(request).items()}
    totals, separator, path = RewindTotals(), "", bucket_path(bucket, "rewind-preview")
    for index, page in enumerate(options.pages(RewindPreview, path, query, lambda page: page.next)):
        if index == 0 and options.as_json:
            typer.echo(f'{{"dry_run": true, "time_us": {page.time_us}, "changes": [', nl=False)
        elif index == 0:
            subject = _rewind_text(bucket, replace(request, by=page.by), page.time_us)
            print_message(f"dry run: rewind of {subject}")
        for change in page.changes:
            if options.as_json:
                typer.echo(separator + json.dumps(asdict(change)), nl=False)
                separator = ", "
            else:
                version = f" ({change.version_id or 'null'})" if change.action == "version" else ""
                typer.echo(f"{change.action:8} {escape_unprintable(change.key)}{version}")
        totals = RewindTotals(*map(sum, zip(astuple(totals), astuple(page.totals), strict=True)))
    if page.has_future_dates:
        print_message(_FUTURE_DATES_WARNING, err=True)
    if options.as_json:
        rest = {
            "totals": asdict(totals),
            "settings": asdict(page.settings),
            "unmatched_requesters": page.unmatched_requesters,
        }
        typer.echo("], " + json.dumps(rest).removeprefix("{"))
    else:
        if totals.appended:
            print_message(_APPENDED_REMEDY)
        _warn_of_unmatched(page.unmatched_requesters)
        _print_settings(page.settings, with_settings=request.with_settings, is_dry_run=True)
        print_message(f"nothing was changed; the result would be: {_totals_text(totals)}")


def follow_rewind(options: AdminOptions, rewind: RewindView) -> RewindView:
    """Wait for a rewind to end, and show its progress."""
    if rewind.has_future_dates:
        print_message(_FUTURE_DATES_WARNING, err=True)
    following = _RewindPollingOptions(url=options.url, directory=options.directory)
    path = f"{bucket_path(rewind.bucket, 'rewinds')}/{rewind.id}"
    pause = _POLL_SECONDS_FIRST
    try:
        with ProgressDisplay() as display:
            while rewind.state == RUNNING:
                display.update(_progress_text(rewind))
                time.sleep(pause)
                pause = min(pause * 1.5, _POLL_SECONDS_MAX)
                rewind = following.get(RewindView, path)
    except KeyboardInterrupt:
        typer.echo("\nthe rewind continues; follow it, or add --cancel to stop it:", err=True)
        typer.echo(f"  {rewind_command(options, rewind.bucket)}", err=True)
        raise typer.Exit(_INTERRUPTED_EXIT_CODE) from None
    return rewind


def _progress_text(rewind: RewindView) -> str:
    if rewind.error:
        return f"waiting: {rewind.error}"
    if rewind.progress is None and rewind.totals == RewindTotals():
        return "waiting for the keeper"
    done = "" if rewind.progress is None else f"{rewind.progress:.0%}: "
    return done + _totals_text(rewind.totals)


def _totals_text(totals: RewindTotals) -> str:
    parts = [
        f"{count_text(totals.restored, 'object')} restored ({size_text(totals.restored_bytes)})",
        f"{totals.deleted:,} deleted",
    ]
    if totals.versions:
        parts.append(f"{count_text(totals.versions, 'deleted version')} put back")
    if skipped := totals.kept + totals.failed:
        parts.append(f"{skipped:,} skipped")
    return ", ".join(parts)


def print_rewind_result(options: AdminOptions, rewind: RewindView) -> None:
    if options.as_json:
        print_json(rewind)
        return
    totals = rewind.totals
    print_message(f"{rewind.outcome}: {_totals_text(totals)}")
    _warn_of_unmatched(rewind.unmatched_requesters)
    if rewind.state == DONE and totals == RewindTotals():
        print_message(_no_changes_text(rewind))
    if rewind.state == FAILED:
        print_message(f"the rewind failed: {rewind.error}", err=True)
    _print_skipped(rewind)
    if totals.appended:
        print_message(_APPENDED_REMEDY)
    _print_settings(rewind.settings, with_settings=rewind.with_settings)
    if totals.over_quota:
        print_message("raise the quota, then run:")
        target = rewind.snapshot or datetime_from_us(rewind.time_us).isoformat()
        into = ("--into", rewind.into) if rewind.into else ()
        by = (f"--by={name}" for name in rewind.by.split())
        again = ("--to", target, *_key_or_prefix_args(rewind), *into, *by)
        typer.echo(f"  {rewind_command(options, rewind.bucket, *again)}")
    has_written = totals.restored or totals.deleted or rewind.settings.restored
    if rewind.undo_snapshot and (has_written or rewind.state != DONE):
        settings = ("--settings",) if rewind.with_settings else ()
        own = ("--by", rewind.undo_requester) if rewind.undo_requester else ()
        undo = ("--to", rewind.undo_snapshot, *_key_or_prefix_args(rewind), *own, *settings)
        print_message("to undo this rewind:")
        typer.echo(f"  {rewind_command(options, rewind.into or rewind.bucket, *undo)}")


def _warn_of_unmatched(requesters: tuple[str, ...]) -> None:
    for name in requesters:
        print_message(
            f"warning: --by {escape_unprintable(name)} matched no change. Check the time, and give"
            " the requester as `bucket changes --summary` shows it",
            err=True,
        )


def _print_skipped(rewind: RewindView) -> None:
    totals = rewind.totals
    kept = (
        f"bucket {rewind.into} already had" if rewind.into else "clients changed during the rewind"
    )
    for action, count, noun, reason in (
        ("keep", totals.kept, "key", f" that {kept}"),
        ("damaged", totals.damaged, "damaged record", ""),
        ("conflict", totals.conflicts, "deleted version", " whose place others have taken"),
        ("unattributed", totals.unattributed, "key", " with changes by an unknown requester"),
        ("over_quota", totals.over_quota, "object", ", because a quota was reached"),
        ("appended", totals.appended, "key", " that others appended to after the damage"),
    ):
        if not count:
            continue
        print_message(f"skipped {count_text(count, noun)}{reason}")
        names = [each.key for each in rewind.skipped if each.action == action]
        for name in names:
            typer.echo(f"  {escape_unprintable(name)}")
        if 0 < len(names) < count:
            print_message(f"  and {count - len(names):,} more, which --dry-run lists")


def _print_settings(
    settings: RewindSettings, *, with_settings: bool, is_dry_run: bool = False
) -> None:
    if restored := ", ".join(settings.restored):
        print_message(f"settings {'to restore' if is_dry_run else 'restored'}: {restored}")
    if different := ", ".join(settings.different):
        if with_settings:
            print_message(f"settings that S3 does not allow to be turned off again: {different}")
        else:
            print_message(f"settings changed since then: {different}; --settings restores them")
    if "lifecycle" in settings.different:
        print_message("the changed lifecycle rules may delete the restored objects again")
    if uncertain := ", ".join(settings.uncertain):
        print_message(
            f"check these settings, which may still contain unwanted changes: {uncertain}"
        )


def _no_changes_text(rewind: RewindView) -> str:
    if rewind.by:
        return (
            f"no object shows a change by {rewind.by}; `bucket changes --summary` lists who wrote"
        )
    if not (name := rewind.key or rewind.prefix):
        return "no object differs from its state at that time"
    hint = "; keys usually do not start with /" if name.startswith("/") else ""
    return escape_unprintable(f"no object that matches {name} differs from its state then{hint}")


def _key_or_prefix_args(rewind: RewindView) -> tuple[str, ...]:
    if rewind.key:
        return ("--key", rewind.key)
    return ("--prefix", rewind.prefix) if rewind.prefix else ()
