"""`ostraka admin offsite`."""

import time
from base64 import b64encode
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated, Final

import typer

from gateway.metadata.settings.remotes import REGION_DEFAULT
from gateway.metadata.sites.offsite import OffsiteMode
from ops.admin.sites.offsite import KEEP_DAYS_MAX, StartedCopy, StoppedCopy
from ops.cli.admin.bucket_history.prompts import confirm_data_loss
from ops.cli.admin.options import AdminOptions, command
from ops.cli.admin.output import print_fields, print_json, print_outcome
from ops.cli.progress import ProgressDisplay
from ops.config.errors import ConfigError
from ops.config.past_times import parse_past_time_us
from ops.errors import OperationFailed, convert_errors
from ops.health.result import Severity
from ops.health.site_rules import offsite_problems, utc_text
from ops.health.text import problem_message
from ops.keeper.job_status import OffsiteStatus, SiteComparison
from ops.keeper.offsite.layout import derive_copy_keys
from ops.store.key_file import read_cluster_key
from placement.key_chain import decode_keys
from placement.runtime.clock import SystemClock
from placement.runtime.user_files import read_secret_file

app = typer.Typer(
    help="Keep a copy of the whole store at an S3 provider, and restore it.", no_args_is_help=True
)

_PATH: Final = "/api/v1/offsite"
_POLL_SECONDS: Final = 0.3
_TIMEOUT_SECONDS: Final = 180.0
_Address = Annotated[
    str, typer.Argument(metavar="URL/BUCKET", help="The provider's S3 URL, and the copy's bucket.")
]
_AccessKey = Annotated[str, typer.Option(help="Access key for the provider.")]
_SecretKeyFile = Annotated[
    Path, typer.Option(metavar="FILE", help="File with the secret key for the provider.")
]
_Region = Annotated[str, typer.Option(help="Region of the bucket.")]


def _access_fields(
    address: str, access_key: str, secret_key_file: Path, region: str
) -> dict[str, object]:
    secret_key = read_secret_file(secret_key_file)
    return {
        "address": address,
        "access_key": access_key,
        "secret_key": secret_key,
        "region": region,
    }


@command(app, "start")
def start(
    options: AdminOptions,
    address: _Address,
    access_key: _AccessKey,
    secret_key_file: _SecretKeyFile,
    region: _Region = REGION_DEFAULT,
    keep_days: Annotated[
        int | None,
        typer.Option(
            min=1,
            max=KEEP_DAYS_MAX,
            help="Days to keep replaced and deleted data. Default: 30 in a new bucket.",
        ),
    ] = None,
    replace: Annotated[
        bool,
        typer.Option("--replace", help="Change to another bucket, or take over a restored copy."),
    ] = False,
) -> None:
    """Keep a copy of all objects, users and settings in one bucket. Repeat it to change the keys."""
    body = _access_fields(address, access_key, secret_key_file, region)
    body |= {"keep_days": keep_days, "replace": replace}
    started = options.request(StartedCopy, "PUT", _PATH, body, _TIMEOUT_SECONDS)
    message = (
        f"Copying to {started.address}; see `ostraka admin offsite status`. {started.expiry}"
        " Keep the cluster key in a safe place away from this site, because a restore needs it."
    )
    print_outcome(started, message, as_json=options.as_json)


@command(app, "status")
def status(options: AdminOptions) -> None:
    """Show the time up to which the copy is complete, or the progress of a restore."""
    found = options.get(OffsiteStatus, _PATH)
    if options.as_json:
        print_json(found)
    else:
        print_fields(_status_fields(found))


def _status_fields(found: OffsiteStatus) -> Iterator[tuple[str, str]]:
    yield "bucket", found.address or "none; this store has no offsite copy"
    if found.mode:
        yield found.mode, f"{found.copied:,} versions transferred, {found.waiting:,} keys waiting"
        label = "complete up to" if found.mode == OffsiteMode.COPYING else "time of the copy"
        yield label, utc_text(found.complete_ms) if found.complete_ms else "unknown"
    if last := found.last_comparison:
        yield "last comparison", f"{utc_text(last.ended_ms or 0)}: {_comparison_text(last)}"
    if found.comparison:
        yield "comparing", f"{found.comparison.records:,} versions"
    if found.unrecorded:
        yield Severity.WARNING, _unrecorded_text(found)
    for problem in offsite_problems(found):
        if problem.severity is not Severity.INFO:
            yield problem.severity, problem_message(problem)


def _unrecorded_text(found: OffsiteStatus) -> str:
    return (
        f"At least {found.unrecorded:,} objects in the bucket have no record, and were not restored."
        " A crash can leave a few. If somebody has deleted records, restore an earlier time with --at."
    )


def _comparison_text(found: SiteComparison) -> str:
    return f"{found.records:,} versions, {found.different:,} faults"


@command(app, "compare")
def compare(
    options: AdminOptions,
    read_data: Annotated[
        bool, typer.Option("--read-data", help="Download and verify all data, not only a sample.")
    ] = False,
) -> None:
    """Compare the copy with this store now, and copy again what is missing or damaged."""
    found = options.request(OffsiteStatus, "POST", f"{_PATH}/comparison", {"read_data": read_data})
    request = found.comparison_request
    with ProgressDisplay() as display:
        while not (result := found.last_comparison) or result.request != request:
            if found.comparison_request != request:
                raise OperationFailed("the copy was stopped, or another comparison has started")
            if error := found.blocked_by or found.failure:
                raise OperationFailed(f"the comparison continues once this is corrected: {error!r}")
            display.update(f"{found.comparison.records if found.comparison else 0:,} versions")
            time.sleep(_POLL_SECONDS)
            found = options.get(OffsiteStatus, _PATH)
    verdict = "those have been repaired" if result.different else "the copy is correct"
    print_outcome(result, f"{_comparison_text(result)}; {verdict}", as_json=options.as_json)


@command(app, "restore")
def restore(
    options: AdminOptions,
    address: _Address,
    access_key: _AccessKey,
    secret_key_file: _SecretKeyFile,
    old_key_file: Annotated[
        Path, typer.Option(metavar="FILE", help="The newest cluster key of the lost store.")
    ],
    region: _Region = REGION_DEFAULT,
    at: Annotated[
        str | None,
        typer.Option(
            metavar="TIME", help="Restore the copy as it was at a date and time, or as 2h ago."
        ),
    ] = None,
) -> None:
    """Restore a copy into this store, which must be new. If the command ends, the restore continues."""
    body = _access_fields(address, access_key, secret_key_file, region)
    copy_keys = derive_copy_keys(decode_keys(read_cluster_key(old_key_file)))
    body["copy_keys"] = [b64encode(key).decode() for key in copy_keys]
    if at is not None:
        with convert_errors(ValueError, to=ConfigError):
            body["at_ms"] = (
                parse_past_time_us(at, SystemClock().now_ns() // 1000, option="--at") // 1000
            )
    found = options.request(OffsiteStatus, "POST", f"{_PATH}/restore", body, _TIMEOUT_SECONDS)
    with ProgressDisplay() as display:
        while found.mode == OffsiteMode.RESTORING:
            if found.blocked_by:
                raise OperationFailed(
                    f"the restore continues once this is corrected: {found.blocked_by!r}"
                )
            display.update(f"{found.copied:,} versions restored")
            time.sleep(_POLL_SECONDS)
            found = options.get(OffsiteStatus, _PATH)
    if found.mode not in (OffsiteMode.RESTORED, OffsiteMode.RESTORE_FAILED):
        raise OperationFailed("the restore was stopped")
    print_outcome(found, " ".join(_restore_report(found)), as_json=options.as_json)
    if found.failed or found.unrecorded or not found.complete_ms:
        raise typer.Exit(1)


def _restore_report(found: OffsiteStatus) -> Iterator[str]:
    yield f"Restored the users, the settings and {found.copied:,} versions."
    if found.complete_ms:
        yield f"The copy was last reported complete up to {utc_text(found.complete_ms)}."
        yield (
            "Later changes may be missing, including deletions and revoked access. If an object was"
            " being moved, a restore with an earlier --at has it under its old name."
        )
    else:
        yield "Any object may be missing: at that time the copy was unfinished, or it has expired since."
    if found.unrecorded:
        yield _unrecorded_text(found)
    yield from map(problem_message, offsite_problems(found))


@command(app, "stop")
def stop(
    options: AdminOptions,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")] = False,
) -> None:
    """Stop copying, or abandon a restore and accept writes. The bucket stays as it is."""
    found = options.get(OffsiteStatus, _PATH)
    if found.mode == OffsiteMode.COPYING and not yes:
        confirm_data_loss(f"Changes will no longer be copied to {found.address}.")
    elif found.mode and not yes:
        confirm_data_loss(
            f"This store will restore nothing more from {found.address}, and cannot take that copy over."
        )
    done = options.request(StoppedCopy, "DELETE", _PATH, None, _TIMEOUT_SECONDS)
    message = f"This store now has no offsite copy. {done.warning}"
    print_outcome(done, message.strip(), as_json=options.as_json)
