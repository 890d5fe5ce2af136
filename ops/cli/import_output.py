"""Prints the progress and the report of `ostraka import`, as text or as JSON."""

import asyncio
import json
import os
import select
from dataclasses import asdict, astuple
from typing import Final

import typer

from ops.cli.admin.output import escape_unprintable, print_message, print_table
from ops.cli.progress import ProgressDisplay
from ops.importing.deletions import DeletionConfirmationRequest
from ops.importing.entries import Entry, Outcome
from ops.importing.report import VERSION_ENTRY_KIND, Phase, Progress, Report
from ops.text.units import count_text, duration_text, size_text

_UPDATE_INTERVAL_SECONDS: Final = 0.5
_OUTCOME_LABELS: Final = {
    Outcome.COPIED: ("Copied", "To copy"),
    Outcome.UPDATED: ("Updated", "To update"),
    Outcome.DELETED: ("Deleted", "To delete"),
    Outcome.UNCHANGED: ("Verified", "Identical"),
    Outcome.LEFT_BEHIND: ("Left behind", "Cannot copy"),
    Outcome.UNVERIFIED: ("Unverified", "Cannot verify"),
    Outcome.NOTE: ("Note", "Note"),
}
"""The label of each outcome in an import and in a dry run."""


def progress_text(progress: Progress, elapsed_seconds: float) -> str:
    """Describe the progress of a phase that began `elapsed_seconds` ago."""
    total = "" if progress.total is None else f" of {progress.total:,}"
    if progress.phase is Phase.COPY:
        size = size_text(progress.transferred_bytes)
        if progress.total_bytes is not None:
            size += f" of {size_text(progress.total_bytes)}"
        rate = f"{size_text(progress.transferred_bytes / elapsed_seconds)}/s"
        parts = [f"{progress.copied:,}{total} versions", size, rate]
        if progress.failed:
            parts.append(f"{progress.failed:,} failed")
    else:
        parts = [f"{progress.compared:,}{total} versions"]
    if (remaining := progress.seconds_remaining(elapsed_seconds)) is not None:
        parts.append(f"{duration_text(remaining)} left")
    return f"{progress.phase.value} {escape_unprintable(progress.subject)}: {', '.join(parts)}"


class ImportOutput:
    """Writes the report to standard output as it grows, and progress to standard error."""

    def __init__(self, *, as_json: bool, dry_run: bool, verbose: bool) -> None:
        self.report = Report(self._print_entry, self._print_failure)
        self._as_json = as_json
        self._dry_run = dry_run
        self._verbose = verbose
        self._has_entries = False
        self._display = ProgressDisplay()
        self._is_prompting = False

    async def confirm_deletion(self, question: DeletionConfirmationRequest) -> bool:
        """Ask on the terminal whether the import may delete versions, while transfers continue."""
        self._display.clear()
        typer.echo(
            f"Up to {question.deleted:,} of the {question.total:,} versions in {question.bucket} are"
            " gone from the source. Ostraka may have their only copy. Delete them? [y/N] ",
            err=True,
            nl=False,
        )
        self._is_prompting = True
        while not select.select([0], [], [], 0)[0]:  # noqa: ASYNC110 - a thread would delay Ctrl-C
            await asyncio.sleep(0.1)
        self._is_prompting = False
        return os.read(0, 1024).strip().lower() in (b"y", b"yes")

    async def show_progress(self) -> None:
        """Show the progress until cancelled."""
        clock = asyncio.get_running_loop().time
        progress, began = self.report.progress, clock()
        with self._display:
            while True:
                before = clock()
                await asyncio.sleep(_UPDATE_INTERVAL_SECONDS)
                if progress is not self.report.progress:
                    progress, began = self.report.progress, before
                if not self._is_prompting:
                    self._display.update(progress_text(progress, clock() - began))

    def print_summary(self, error: str = "") -> None:
        """End the report. `error` says why the import stopped early."""
        report = self.report
        if self._as_json:
            summary = {
                "dry_run": self._dry_run,
                "buckets": {name: asdict(counts) for name, counts in report.buckets.items()},
                "items": report.items,
                "left_behind": report.left_behind,
                "unverified": report.unverified,
                "deleted": report.deleted,
                "complete": not (self._dry_run or error or report.missing or report.unverified),
                "excluded": report.excluded,
                "space": report.space and asdict(report.space),
                "error": error or None,
            }
            start = "" if self._has_entries else '{"entries": ['
            typer.echo(f"{start}], {json.dumps(summary)[1:]}")
        elif not error:
            self._print_tables()
            if space := report.space:
                needed, free = size_text(space.needed_bytes), size_text(space.free_bytes)
                print_message(f"Space needed, with parity: {needed}. Space free: {free}.")
            if report.is_from_minio:
                print_message(
                    "Applications may rely on MinIO's handling of leading slashes, plus signs and CORS."
                    " Before they switch, run: ostraka admin settings set --minio-compatibility"
                )
            print_message(self._conclusion_text())

    def _print_tables(self) -> None:
        outcomes = [
            each for each in _OUTCOME_LABELS if each not in (Outcome.NOTE, Outcome.UNVERIFIED)
        ]
        labels = [self._label(each) for each in outcomes]
        rows = [
            [kind, *(f"{counts[each]:,}" for each in outcomes)]
            for kind, counts in self.report.items.items()
            if any(counts[each] for each in outcomes)
        ]
        if rows:
            print_table(["Item", *labels], rows)
        rows_of_buckets = []
        for name, counts in self.report.buckets.items():
            copied, _, updated, deleted, identical, _, left_behind = map(
                "{:,}".format, astuple(counts)
            )
            size = f" ({size_text(counts.copied_bytes)})" if counts.copied else ""
            rows_of_buckets.append([name, copied + size, updated, deleted, identical, left_behind])
        if rows_of_buckets:
            print_table(["Versions in", *labels], rows_of_buckets)

    def _conclusion_text(self) -> str:
        report = self.report
        items, unverified = (
            count_text(report.missing, "item"),
            count_text(report.unverified, "item"),
        )
        if self._dry_run:
            text = f"Dry run: nothing was changed. {items} cannot be copied."
            text += f" {unverified} cannot be verified." if report.unverified else ""
        elif report.missing:
            also = f" and {unverified} unverified" if report.unverified else ""
            text = f"Incomplete: {items} left behind{also}, for the reasons above."
        elif report.unverified:
            text = f"Unverified: {unverified} could not be checked, for the reasons above. The rest was copied."
        else:
            text = "Complete: both stores were compared, and nothing was left behind."
        if report.excluded:
            text += f" Not included: {', '.join(report.excluded)}."
        if kept := sum(counts.only_in_ostraka for counts in report.buckets.values()):
            text += f" Versions that exist only in Ostraka, and are kept: {kept:,}."
        return f"{text} {self.describe_deletions()}"

    def describe_deletions(self) -> str:
        others = sum(counts[Outcome.DELETED] for counts in self.report.items.values())
        also = f" and {count_text(others, 'other item')}" if others else ""
        return (
            f"{self._label(Outcome.DELETED)}: {count_text(self.report.deleted, 'version')}{also}."
        )

    def _print_entry(self, entry: Entry) -> None:
        is_planned = self._dry_run and entry.kind != VERSION_ENTRY_KIND
        is_remark = entry.outcome in (Outcome.NOTE, Outcome.LEFT_BEHIND, Outcome.UNVERIFIED)
        if not (is_remark or is_planned or self._verbose):
            return
        self._display.clear()
        if self._as_json:
            start = "," if self._has_entries else '{"entries": ['
            typer.echo(start + json.dumps(entry._asdict()))
        else:
            print_message(_entry_text(self._label(entry.outcome), entry))
        self._has_entries = True

    def _print_failure(self, entry: Entry) -> None:
        self._display.clear()
        print_message(_entry_text("Failed", entry), err=True)

    def _label(self, outcome: Outcome) -> str:
        return _OUTCOME_LABELS[outcome][self._dry_run]


def _entry_text(label: str, entry: Entry) -> str:
    reason = f" - {entry.reason}" if entry.reason else ""
    return escape_unprintable(f"{label}: {entry.kind} {entry.name}{reason}")
