"""Runs mixed clients on three machines, which are killed, slowed and restarted.

The exit status is 0 only if every check passed. The last line of the output is a summary.
"""

import argparse
import random
import shutil
import signal
import sys
import tempfile
import threading
import time
import traceback
from pathlib import Path
from typing import TextIO

from tests.endurance.cluster import Cluster, StandbyMachine
from tests.endurance.journal import Journal
from tests.endurance.run import EnduranceRun, check_logs
from tests.support.machines import killed_at_the_end, new_machines
from tests.support.programs import find_program

MINUTES_MIN = 2
PRINTED_PROBLEMS_MAX = 20


def print_progress(journal: Journal, output: TextIO, finished: threading.Event) -> None:
    """Print a line every minute. Admin commands in the main thread replace `sys.stdout`."""
    began = time.monotonic()
    while not finished.wait(60):
        print(
            f"{(time.monotonic() - began) / 60:3.0f} min: {journal.counts['requests']} requests,"
            f" {journal.failures.total()} failed, {len(journal.faults)} faults,"
            f" {len(journal.problems)} problems; {journal.phase}",
            file=output,
            flush=True,
        )


def run_phases(folder: Path, options: argparse.Namespace, journal: Journal) -> list[str]:
    """Run the test and return its figures. An error ends it early, and counts as a problem."""
    figures: list[str] = []
    machines = new_machines(folder, 3)
    network = machines[0].address.rpartition(".")[0]
    standby = StandbyMachine(folder / "standby", "standby", f"{network}.100")
    try:
        with killed_at_the_end(machines):
            cluster = Cluster(machines, standby)
            run = EnduranceRun(cluster, journal, options.seed, options.objects, figures)
            journal.phase = "filling both sites"
            run.fill()
            journal.phase = "applying load"
            run.apply_load(60 * options.minutes, folder / "samples.csv")
            journal.phase = "reading everything"
            run.read_everything()
            journal.phase = "waiting for the space to return"
            run.delete_everything()
    except (Exception, KeyboardInterrupt) as error:
        journal.note(traceback.format_exc())
        journal.report_problem(f"the run ended while {journal.phase}: {error!r}")
    finally:
        standby.kill()
    check_logs(folder, journal)
    journal.note(f"counts: {dict(journal.counts)}")
    return figures


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.endurance", description=__doc__)
    parser.add_argument("--minutes", type=float, default=60, help="duration of the load")
    parser.add_argument("--objects", type=int, default=300_000, help="objects before the load")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="default: random")
    parser.add_argument("--keep", action="store_true", help="keep the files of a passed run too")
    options = parser.parse_args()
    if not options.minutes >= MINUTES_MIN:
        parser.error(f"--minutes must be at least {MINUTES_MIN}, so that data can expire")
    if options.objects < 1:
        parser.error("--objects must be at least 1")
    if not find_program("rclone"):
        parser.error("rclone is not installed. Run `make tools`")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    folder = Path(tempfile.mkdtemp(prefix="ostraka-endurance-"))
    print(f"seed {options.seed}; the timeline, logs and samples are in {folder}", flush=True)
    journal, finished = Journal(folder / "timeline.txt"), threading.Event()
    progress = threading.Thread(target=print_progress, args=(journal, sys.stdout, finished))
    progress.start()
    try:
        figures = run_phases(folder, options, journal)
    finally:
        finished.set()
        progress.join()
    for problem in journal.problems[:PRINTED_PROBLEMS_MAX]:
        print(f"problem: {problem}")
    if journal.problems:
        figures.append(f"{len(journal.problems)} problems, see {folder}")
    elif not options.keep:
        shutil.rmtree(folder)
    verdict = "FAILED" if journal.problems else "passed"
    print("; ".join([f"{verdict}: {options.minutes:g} minutes, seed {options.seed}", *figures]))
    return 1 if journal.problems else 0


if __name__ == "__main__":
    sys.exit(main())
