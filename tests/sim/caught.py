"""Applies each mutation and reports which scenario or seed detects it."""

import multiprocessing
import sys
import time
from collections.abc import Collection, Iterator
from dataclasses import dataclass

from tests.sim.broken import DRIVE, RULES
from tests.sim.broken.promises import PROMISES
from tests.sim.run import Verdict, run_drive_seed, run_scenario, run_seed
from tests.sim.scenarios import SCENARIOS
from tests.sim.tilt import TILTS

CAUGHT: dict[str, int] = {
    "commit_before_the_quorum": 10,
    "skip_one_flush": 9,
    "delete_before_a_move_is_verified": 16,
    "copies_leave_no_references": 32,
    "shards_are_discarded_after_unknown_outcomes": 3,
    "refusals_after_lost_answers_are_believed": 3,
    "lost_answers_count_as_refusals": 3,
    "commits_ignore_what_they_replace": 3,
    "absent_buckets_are_remembered": 4,
    "first_commits_ignore_claims": 1,
    "versions_are_ordered_by_the_clock": 8,
    "parts_ignore_the_upload": 5,
    "completions_are_not_kept": 5,
    "refused_completions_stay": 5,
    "cut_off_completions_block": 15,
    "put_out_in_twos": 7,
    "drives_are_not_proven": 1,
    "failed_flushes_are_retried": 2,
    "recovery_stops_at_bad_records": 2,
    "empty_folders_are_adopted": 1,
}
"""A seed that is known to detect each mutation.

Any code change can alter a seed's run. If the listed seed detects nothing, the next seeds with the
same profile are tried. Scenarios detect more mutations, and do not depend on chance.
"""
TRIES = 5
SLIPS = ("TypeError", "AttributeError", "NameError", "ImportError", "KeyError", "RuntimeError")
"""Exceptions that indicate a faulty mutation. They do not count as detecting it."""


@dataclass(frozen=True, slots=True)
class Row:
    """The result of one run with a mutation, or without any if `mutation` is empty.

    `seconds` is CPU time.
    """

    rule: str
    who: str
    noticed: bool
    operations: int
    seconds: float
    seen: str


Work = tuple[str, str, int]
"""A mutation name (empty for none), a scenario name, and the seed to run if that name is empty."""


def run_broken(rule: str, seed: int) -> Verdict:
    """Run one seed with a mutation applied. The caller must use a separate process."""
    broken = RULES[rule]
    if broken.tilt == DRIVE:
        return run_drive_seed(seed, lambda: broken.take_out(None))
    return run_seed(seed, broken=broken.take_out)


def rows(workers: int, rules: Collection[str], *, by_seeds: bool) -> Iterator[Row]:
    """Run the scenarios and seeds for the given mutations, and yield each result.

    Every scenario runs unmodified, and once with each selected mutation that it targets. Seeds run
    for the mutations that have no scenario, or with `by_seeds` for all that have a known seed.
    """
    context = multiprocessing.get_context("fork")
    scripted = {rule for script in SCENARIOS.values() for rule in script.rules}
    works: list[Work] = [
        (rule, name, 0)
        for name, script in SCENARIOS.items()
        for rule in ("", *script.rules)
        if not rule or rule in rules
    ]
    left = {r: seed for r, seed in CAUGHT.items() if r in rules and (by_seeds or r not in scripted)}
    with context.Pool(workers, maxtasksperchild=1) as pool:
        yield from pool.imap(_row, works, chunksize=1)
        for _ in range(TRIES):
            for row in pool.imap(_row, [(r, "", s) for r, s in left.items()], chunksize=1):
                if row.noticed:
                    del left[row.rule]
                    yield row
                else:
                    left[row.rule] += 1 if RULES[row.rule].tilt == DRIVE else len(TILTS)
        yield from (Row(rule, f"seed {seed}", False, 0, 0.0, "") for rule, seed in left.items())


def _row(work: Work) -> Row:
    rule, script, seed = work
    began = time.process_time()
    if script:
        verdict = run_scenario(script, RULES[rule].take_out if rule else None)
    else:
        verdict = run_broken(rule, seed)
    seen = (verdict.error.strip().splitlines() or [""])[-1]
    seconds = time.process_time() - began
    noticed = bool(seen) and not seen.startswith(SLIPS)
    who = script or f"seed {seed} ({RULES[rule].tilt})"
    return Row(rule, who, noticed or (not rule and bool(seen)), verdict.operations, seconds, seen)


def tell_all(workers: int, *, by_seeds: bool = False, every: int = 1) -> bool:
    """Print which scenario or seed detects each mutation, or each Nth one if `every` is N.

    Return True if all selected mutations were detected and all unmodified scenarios passed.
    """
    rules = sorted(RULES)[::every]
    seconds, noticed, well = 0.0, set[str](), True
    for row in rows(workers, rules, by_seeds=by_seeds):
        seconds += row.seconds
        if not row.rule:
            if row.noticed:
                well = False
                print(f"{row.who}: FAILED without any mutation: {row.seen}", flush=True)
            continue
        if row.noticed:
            noticed.add(row.rule)
        well = well and row.noticed
        word = "noticed" if row.noticed else "NOT DETECTED"
        print(f"{row.rule}: {word} by {row.who}")
        print(f"    the rule: {RULES[row.rule].promise}")
        print(f"    seen after {row.operations} operations, {row.seconds:.1f} s: {row.seen[:160]}")
        sys.stdout.flush()
    for promise in PROMISES:
        for name in promise.rules:
            if name in rules and name not in noticed:
                well = False
                print(f"NOT DETECTED: {name} ({promise.sentence})")
        if promise.otherwise:
            print(f"no mutation: {promise.sentence}: {promise.otherwise}")
    for name in sorted(set(rules) - noticed):
        well = False
        print(f"NOT DETECTED: {name}")
    print(
        f"{len(noticed)} of {len(rules)} mutations were detected; {len(SCENARIOS)} scenarios, "
        f"{seconds:.0f} s"
    )
    return well
