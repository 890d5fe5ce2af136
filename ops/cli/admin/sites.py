"""`ostraka admin site`."""

import time
from collections.abc import Iterator
from typing import Annotated, Final

import typer

from ops.admin.sites.pairing import Invitation
from ops.admin.sites.promotion import Promotion
from ops.cli.admin.bucket_history.prompts import confirm_data_loss
from ops.cli.admin.options import AdminOptions, command
from ops.cli.admin.output import print_fields, print_json, print_message, print_outcome
from ops.cli.progress import ProgressDisplay
from ops.errors import OperationFailed
from ops.health.result import Severity
from ops.health.site_rules import site_problems, utc_text
from ops.health.text import problem_message
from ops.keeper.job_status import SiteComparison, SiteStatus

app = typer.Typer(
    help="Keep a standby copy of the whole store at a second site.", no_args_is_help=True
)

_PATH: Final = "/api/v1/site"
_POLL_SECONDS: Final = 0.3
_TIMEOUT_SECONDS: Final = 180.0
_Address = Annotated[
    str,
    typer.Option(metavar="URL", help="URL at which the other site reaches this site's S3 port."),
]
_Yes = Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")]


@command(app, "invite")
def invite(
    options: AdminOptions,
    address: _Address,
    replace: Annotated[
        bool, typer.Option("--replace", help="Disconnect the present standby.")
    ] = False,
) -> None:
    """Print the command that makes another store the standby of this one."""
    body = {"address": address, "replace": replace}
    invitation = options.request(Invitation, "POST", f"{_PATH}/invitation", body)
    message = (
        "Run this at the standby site within an hour, with the URL of its own S3 port. The token"
        " works once, and gives access to all data."
    )
    print_outcome(invitation, message, as_json=options.as_json)
    if not options.as_json:
        typer.echo(f"\n    ostraka admin site join {invitation.token} --address URL")


@command(app, "join")
def join(
    options: AdminOptions,
    token: Annotated[str, typer.Argument(help="The token that `site invite` has printed.")],
    address: _Address,
    replace: Annotated[
        bool,
        typer.Option("--replace", help="Join although this store has buckets, users or a peer."),
    ] = False,
) -> None:
    """Make this store a read-only standby, and start copying everything to it."""
    body = {"token": token, "address": address, "replace": replace}
    site = options.request(SiteStatus, "PUT", _PATH, body, _TIMEOUT_SECONDS)
    message = (
        f"This site is the standby of {site.peer}. `ostraka admin site status` shows its progress."
    )
    print_outcome(site, message, as_json=options.as_json)


@command(app, "status")
def status(options: AdminOptions) -> None:
    """Show this site's role, and the time up to which the standby is complete."""
    site = options.get(SiteStatus, _PATH)
    if options.as_json:
        print_json(site)
    else:
        print_fields(_status_fields(site))


def _status_fields(site: SiteStatus) -> Iterator[tuple[str, str]]:
    yield "role", site.role or "none; this store has no other site"
    if site.peer:
        yield "other site", site.peer
        yield (
            "standby",
            f"{site.phase}, {site.copied:,} versions copied, {site.waiting:,} keys waiting",
        )
        yield "complete up to", utc_text(site.complete_ms) if site.complete_ms else "unknown"
    if last := site.last_comparison:
        yield "last comparison", f"{utc_text(last.ended_ms or 0)}: {_comparison_text(last)}"
    if site.comparison:
        yield "comparing", _comparison_text(site.comparison)
    for problem in site_problems(site):
        if problem.severity is not Severity.INFO:
            yield problem.severity, problem_message(problem)


def _comparison_text(found: SiteComparison) -> str:
    return (
        f"{found.records:,} records, {found.different:,} different, {found.unreadable:,} unreadable"
    )


@command(app, "compare")
def compare(
    options: AdminOptions,
    read_data: Annotated[
        bool, typer.Option("--read-data", help="Read every byte at the standby, not only a sample.")
    ] = False,
) -> None:
    """Compare this standby with its primary now, and copy again what differs or is unreadable."""
    site = options.request(SiteStatus, "POST", f"{_PATH}/comparison", {"read_data": read_data})
    request = site.comparison_request
    with ProgressDisplay() as display:
        while True:
            time.sleep(_POLL_SECONDS)
            site = options.get(SiteStatus, _PATH)
            if (result := site.last_comparison) and result.request == request:
                break
            if site.role != "standby" or site.comparison_request != request:
                raise OperationFailed(
                    "the site's role has changed, or another comparison has started"
                )
            if error := site.peer_error or site.failure or site.comparison_error:
                raise OperationFailed(f"the comparison continues once this is corrected: {error!r}")
            display.update(_comparison_text(site.comparison) if site.comparison else site.phase)
    has_faults = result.different or result.unreadable
    verdict = "those have been copied again" if has_faults else "the standby is correct"
    print_outcome(result, f"{_comparison_text(result)}; {verdict}", as_json=options.as_json)


@command(app, "promote")
def promote(
    options: AdminOptions,
    force: Annotated[
        bool, typer.Option("--force", help="Do not wait for the other site's last changes.")
    ] = False,
    yes: _Yes = False,
) -> None:
    """Make this site the primary, and the other one its standby."""
    if force and not yes and (site := options.get(SiteStatus, _PATH)).role not in ("", "primary"):
        confirm_data_loss(_loss_text(site.complete_ms))
    path = f"{_PATH}/promotion"
    done = options.request(Promotion, "POST", path, {"force": force}, _TIMEOUT_SECONDS)
    loss = "Nothing is missing." if done.is_lossless else _loss_text(done.complete_ms)
    print_outcome(done, f"This site is now the primary. {loss}", as_json=options.as_json)
    if not done.is_peer_notified and not options.as_json:
        print_message("The other site cannot be reached. Keep clients away from it until it can.")


def _loss_text(complete_ms: int | None) -> str:
    which = f"after {utc_text(complete_ms)}" if complete_ms else "at any time"
    return (
        f"Changes that the other site acknowledged {which} may be missing here, including"
        " deletions and revoked access."
    )


@command(app, "remove")
def remove(options: AdminOptions, yes: _Yes = False) -> None:
    """Forget the other site. This store keeps its data, and accepts writes."""
    site = options.get(SiteStatus, _PATH)
    if site.peer and not yes:
        loss = f" {_loss_text(site.complete_ms)}" if site.role == "standby" else ""
        confirm_data_loss(f"The sites will no longer copy changes, and both can take writes.{loss}")
    options.send("DELETE", _PATH)
    message = "This store now has no other site. If the other one still runs, remove its peer too."
    print_outcome({"removed": site.peer}, message, as_json=options.as_json)
