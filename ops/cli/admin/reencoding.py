"""`ostraka admin bucket reencode`."""

import time
from typing import Annotated, Final

import typer

from ops.admin.reencoding import ReencodingView
from ops.cli.admin.options import AdminOptions, Bucket, named_resource_path
from ops.cli.admin.output import escape_unprintable, print_json, print_message
from ops.cli.progress import ProgressDisplay
from ops.config.errors import ConfigError
from ops.errors import OperationFailed
from ops.keeper.reencoding.runs import DONE, INCOMPLETE, RUNNING
from ops.text.units import count_text, size_text

_POLL_SECONDS: Final = 0.3
_INTERRUPTED_EXIT_CODE: Final = 130


def reencode_bucket(
    options: AdminOptions,
    bucket: Bucket,
    prefix: Annotated[
        str | None, typer.Option(help="Re-encode only the keys with this prefix.")
    ] = None,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Count the objects without changing them.")
    ] = False,
    show: Annotated[
        bool, typer.Option("--show", help="Show the running or last re-encoding, and start none.")
    ] = False,
    cancel: Annotated[bool, typer.Option("--cancel", help="Stop the running re-encoding.")] = False,
) -> None:
    """Apply a bucket's scheme, drive class and compression to its existing objects."""
    if prefix == "":  # an unset shell variable must not select the whole bucket
        raise ConfigError("--prefix is empty; give a value, or leave the option out")
    if show + cancel + bool(prefix or dry_run) > 1:
        raise ConfigError("--show and --cancel take no other option")
    path = f"{named_resource_path('/api/v1/buckets', bucket)}/reencoding"
    if show or cancel:
        _print_run(options, options.request(ReencodingView, "DELETE" if cancel else "GET", path))
        return
    run = options.request(
        ReencodingView, "POST", path, {"prefix": prefix or "", "dry_run": dry_run}
    )
    _print_run(options, run := _follow(options, path, run))
    if run.state != DONE:
        raise typer.Exit(1)


def _follow(options: AdminOptions, path: str, run: ReencodingView) -> ReencodingView:
    started_ms = run.started_ms
    try:
        with ProgressDisplay() as display:
            while run.state == RUNNING and run.started_ms == started_ms:
                display.update(_progress_text(run))
                time.sleep(_POLL_SECONDS)
                run = options.get(ReencodingView, path)
    except KeyboardInterrupt:
        typer.echo(
            "\nthe re-encoding continues; add --show to see it, or --cancel to stop it", err=True
        )
        raise typer.Exit(_INTERRUPTED_EXIT_CODE) from None
    if run.started_ms != started_ms:
        raise OperationFailed("this re-encoding has ended, and another has replaced its result")
    return run


def _progress_text(run: ReencodingView) -> str:
    amount = f"{count_text(run.objects, 'object')} ({size_text(run.size_bytes)})"
    text = f"{amount} {'would be ' if run.dry_run else ''}re-encoded, {run.checked:,} checked"
    if run.state == RUNNING:
        text += f" in pass {run.passes}"
    return f"{text}; waiting, because {run.waits_for}" if run.waits_for else text


def _print_run(options: AdminOptions, run: ReencodingView) -> None:
    if options.as_json:
        print_json(run)
        return
    print_message(f"{'dry run ' if run.dry_run else ''}{run.state}: {_progress_text(run)}")
    if run.failed:
        print_message(f"{count_text(run.failed, 'object')} failed, as the keeper's log also lists:")
        for failure in run.failures:
            typer.echo(escape_unprintable(f"  {failure.key}: {failure.reason}"))
    elif run.state == INCOMPLETE:
        print_message("the last pass still found objects to re-encode; run the command again")
