"""`ostraka admin metadata move`, which moves a cluster's metadata from etcd to PostgreSQL."""

from functools import partial
from typing import TYPE_CHECKING, Annotated

import typer

from ops.cli.admin.direct import run
from ops.cli.admin.options import Json
from ops.cli.admin.output import print_json
from ops.cli.cluster_options import ClusterOptions
from ops.cli.option_groups import with_option_groups
from ops.cli.progress import ProgressDisplay
from ops.store.clients import join_cluster_stores
from placement.runtime.clock import SystemClock, SystemRandomness

if TYPE_CHECKING:
    from ops.admin.records_move.progress import MoveProgress

_STEP_DESCRIPTIONS = {
    "none": "no move is in progress; the records stay in etcd",
    "requested": "the move is requested",
    "copying": "copying: {copied:,} records",
    "verifying": "comparing: {verified:,} of about {copied:,} records",
    "waiting": "the records are copied and compared, but the switch has to wait",
    "switching": "switching to PostgreSQL",
    "done": "the records are in PostgreSQL",
}


def describe_progress(progress: MoveProgress) -> str:
    text = _STEP_DESCRIPTIONS[progress.step].format(
        copied=progress.copied, verified=progress.verified
    )
    return f"{text} ({progress.reason.rstrip('.')})" if progress.reason else text


def _show_progress(display: ProgressDisplay, progress: MoveProgress) -> None:
    display.update(describe_progress(progress), stage=(progress.step, progress.reason))


@with_option_groups
def move(
    cluster: ClusterOptions,
    no_wait: Annotated[
        bool, typer.Option("--no-wait", help="Print the current step and exit.")
    ] = False,
    cancel: Annotated[
        bool, typer.Option("--cancel", help="Cancel the move. This works until the switch.")
    ] = False,
    as_json: Json = False,
) -> None:
    """Move the records from etcd to the PostgreSQL database of the keepers' --metadata.

    The cluster keeps serving. A keeper does the work, so the move continues if you interrupt this
    command. Run it again to see the progress. There is no way back after the switch.
    """
    from ops.admin.records_move import command

    settings = cluster.settings()

    async def work() -> MoveProgress:
        clock, randomness = SystemClock(), SystemRandomness()
        stores = await join_cluster_stores(settings, clock, randomness, patient=False)
        try:
            if cancel:
                return await command.stop_move(stores.membership)
            progress = await command.start_move(stores.membership, randomness)
            if no_wait:
                return progress
            with ProgressDisplay() as display:
                report = partial(_show_progress, display)
                return await command.wait_for_move(stores.membership, clock, report)
        finally:
            await stores.close()

    progress = run(work())
    if as_json:
        print_json(progress)
    else:
        typer.echo(describe_progress(progress))
