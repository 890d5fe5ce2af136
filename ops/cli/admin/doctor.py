"""`ostraka admin doctor` and `clock`: check a store for common problems and a wrong time."""

from collections.abc import Sequence
from typing import Annotated

import typer

from ops.admin.doctor import DoctorReport, Finding, health_findings
from ops.admin.store_time import ClockReport
from ops.cli.admin.bucket_history.prompts import confirm_data_loss, local_time_text
from ops.cli.admin.cluster_status import local_cluster, read_status_if_metadata_down
from ops.cli.admin.options import AdminOptions, command
from ops.cli.admin.output import print_json, print_sentence
from ops.runtime.documentation import page_path
from placement.runtime.clock import SystemClock

CLOCK_SKEW_WARNING_SECONDS = 2.0

clock_app = typer.Typer(help="Check the store's time, and confirm the clock.", no_args_is_help=True)


def doctor(options: AdminOptions) -> None:
    """Check drives, clocks, metadata, space, flush times, network, certificates, versions and settings.

    Each finding names the page that says what to do. The exit status is 1 if there is a finding.
    """
    settings = local_cluster(options.url, options.directory)
    if settings is not None and (outage := read_status_if_metadata_down(settings)):
        # No other check can run: root's credentials are among the records.
        _print_findings(health_findings(outage.health), ["etcd"], as_json=options.as_json)
        raise typer.Exit(1)
    report = options.get(DoctorReport, "/api/v1/doctor")
    findings = report.findings
    ahead = report.now_seconds - SystemClock().now_ns() / 1e9
    if abs(ahead) > CLOCK_SKEW_WARNING_SECONDS:
        sentence = f"this machine's clock and the store's are {abs(ahead):.0f} s apart"
        findings.append(Finding("clocks", sentence, "sizing.md"))
    _print_findings(findings, report.checks, as_json=options.as_json)
    for advice in () if options.as_json else report.advice:
        print_sentence(f"advice: {advice.sentence}")
        typer.echo(f"    see {page_path(advice.runbook)}")
    if findings:
        raise typer.Exit(1)


def _print_findings(findings: list[Finding], checks: Sequence[str], *, as_json: bool) -> None:
    if as_json:
        print_json(findings)
        return
    for check in dict.fromkeys((*checks, *(finding.check for finding in findings))):
        found = [finding for finding in findings if finding.check == check]
        typer.echo(f"{check}: {'needs attention' if found else 'fine'}")
        for finding in found:
            print_sentence(finding.sentence, prefix="  ")
            typer.echo(f"    see {page_path(finding.runbook)}")


@command(clock_app, "show")
def show_clock(options: AdminOptions) -> None:
    """Show the clock, and the times by which the store dates and expires data."""
    _print_clock(options.get(ClockReport, "/api/v1/clock"), as_json=options.as_json)


@command(clock_app, "confirm")
def confirm_clock(
    options: AdminOptions,
    yes: Annotated[
        bool, typer.Option("--yes", help="Do not ask whether the clock is right.")
    ] = False,
) -> None:
    """Declare the clock right after a jump or a shutdown, so that expiry catches up at once."""
    if not yes:
        report = options.get(ClockReport, "/api/v1/clock")
        confirm_data_loss(
            f"The clock says {local_time_text(report.clock_us)}. Everything that expires by then"
            " will be deleted or unlocked."
        )
    report = options.request(ClockReport, "POST", "/api/v1/clock-confirmations")
    _print_clock(report, as_json=options.as_json)


def _print_clock(report: ClockReport, *, as_json: bool) -> None:
    if as_json:
        print_json(report)
        return
    typer.echo(f"clock           {local_time_text(report.clock_us)}")
    typer.echo(f"store's time    {local_time_text(report.store_us)}  (dates new data)")
    typer.echo(
        f"confirmed time  {local_time_text(report.confirmed_us)}  (expires and unlocks data)"
    )
