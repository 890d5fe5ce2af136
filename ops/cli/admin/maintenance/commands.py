"""`ostraka admin ok-to-stop` and `ostraka admin upgrade`. In a cluster, they need no gateway."""

import time
from collections.abc import Callable
from typing import Annotated, Final
from urllib.parse import quote, urlencode

import typer

from ops.admin.maintenance.stopping import StopAnswer
from ops.admin.maintenance.upgrade import finish_upgrade
from ops.cli.admin.cluster_status import local_cluster, run_with_backend
from ops.cli.admin.options import AdminOptions, command
from ops.cli.admin.output import print_message, print_outcome
from ops.config.option_types import duration_option
from ops.errors import OperationFailed, RequestRejected
from ops.health.stored_format import FormatStatus
from placement.runtime.clock import SystemClock

_RETRY_SECONDS: Final = 2.0

upgrade_app = typer.Typer(help="Finish an upgrade.", no_args_is_help=True)


def ok_to_stop(
    options: AdminOptions,
    machines: Annotated[
        list[str],
        typer.Argument(metavar="MACHINE...", help="The machines that would be off together."),
    ],
    wait: Annotated[
        float, duration_option("Wait up to this long for a yes, if waiting can help.")
    ] = 0.0,
) -> None:
    """Say whether these machines may stop now without failing a request.

    The exit status is 0 for yes, and otherwise 1. A yes reserves nothing, so ask again before you
    stop each further machine.
    """
    cluster = local_cluster(options.url, options.directory)
    query = urlencode([("machine", name) for name in machines], quote_via=quote)
    should_retry = _retry_for(wait)

    def ask() -> StopAnswer:
        if cluster is None:
            return options.get(StopAnswer, f"/api/v1/ok-to-stop?{query}")
        return run_with_backend(cluster, lambda backend: backend.check_ok_to_stop(machines))

    while True:
        try:
            answer = ask()
        except OperationFailed as error:
            # The machine that was stopped before may be the one that answers.
            if isinstance(error, RequestRejected) or not should_retry(str(error)):
                raise
        else:
            if not (answer.may_change and should_retry(answer.reason)):
                break
    names = ", ".join(machines)
    if answer.ok:
        message = f"yes: {names} may stop"
    else:
        outlook = "Ask again later." if answer.may_change else "Waiting does not help."
        message = f"no: {names} must not stop, because {answer.reason}. {outlook}"
    print_outcome(answer, message, as_json=options.as_json)
    raise typer.Exit(0 if answer.ok else 1)


@command(upgrade_app, "finish")
def finish(
    options: AdminOptions,
    wait: Annotated[
        float, duration_option("Keep trying for this long, until every process is upgraded.")
    ] = 0.0,
) -> None:
    """Finish an upgrade. Afterwards, earlier releases can no longer open the store.

    Until then, you can go back to the previous release. Every process must run the new one.
    Repeating this command is harmless.
    """
    cluster = local_cluster(options.url, options.directory)
    should_retry = _retry_for(wait)
    while True:
        try:
            if cluster is None:
                result = options.request(FormatStatus, "POST", "/api/v1/upgrade-completions")
            else:
                result = run_with_backend(cluster, lambda backend: finish_upgrade(backend.clients))
            break
        except OperationFailed as error:
            if not should_retry(str(error)):
                raise
    message = (
        f"the upgrade is finished: the store has format {result.number}, which needs release"
        f" {result.oldest_release} or newer"
    )
    print_outcome(result, message, as_json=options.as_json)


def _retry_for(seconds: float) -> Callable[[str], bool]:
    """Return a function that reports a new reason and pauses, or returns False after `seconds`."""
    clock = SystemClock()
    deadline, last_reason = clock.monotonic() + seconds, ""

    def should_retry(reason: str) -> bool:
        nonlocal last_reason
        if not (left := deadline - clock.monotonic()) > 0:
            return False
        if reason != last_reason:
            last_reason = reason
            print_message(f"waiting: {reason}", err=True)
        time.sleep(min(left, _RETRY_SECONDS))
        return True

    return should_retry
