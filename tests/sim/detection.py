"""Applies each mutation and reports which scenario or seed detects it."""

import multiprocessing
import sys
import time
from collections.abc import Collection, Iterator
from dataclasses import dataclass

from tests.sim.mutations import MUTATIONS, POSTGRES, SINGLE_DRIVE
from tests.sim.mutations.promises import PROMISES
from tests.sim.profiles import PROFILES
from tests.sim.run import RunResult, run_drive_seed, run_postgres_seed, run_scenario, run_seed
from tests.sim.scenarios import SCENARIOS

DETECTING_SEEDS: dict[str, int] = {
    "commit_before_the_quorum": 10,
    "skip_one_flush": 9,
    "delete_before_a_move_is_verified": 16,
    "copies_leave_no_references": 32,
    "shards_are_discarded_after_unknown_outcomes": 3,
    "failed_retries_are_treated_as_certain": 3,
    "lost_responses_count_as_failures": 3,
    "commits_ignore_what_they_replace": 3,
    "absent_buckets_are_cached": 4,
    "first_commits_ignore_claims": 1,
    "versions_are_ordered_by_the_clock": 8,
    "parts_ignore_the_upload": 5,
    "completions_are_not_kept": 5,
    "rejected_completions_do_not_reopen": 5,
    "interrupted_completions_block": 15,
    "two_hosts_are_marked_out": 7,
    "drive_identity_is_not_verified": 1,
    "failed_flushes_are_retried": 2,
    "recovery_stops_at_bad_records": 2,
    "empty_directories_are_adopted": 1,
    "batches_follow_any_row": 0,
    "refusals_need_no_commit": 0,
    "unconfirmed_commits_are_acknowledged": 0,
    "unsafe_settings_are_accepted": 0,
    "settings_are_not_checked_after_a_wait": 11,
    "old_logs_are_read": 0,
    "every_commit_counts_as_confirmed": 1,
    "new_primaries_are_read_at_once": 1,
    "new_primaries_are_written_at_once": 0,
    "positions_are_not_noted": 0,
    "revisions_repeat_after_a_restore": 0,
    "history_ends_with_the_writer": 0,
    "new_writers_shorten_leases": 0,
    "compared_ranges_are_loaded": 0,
    "first_keys_decide_comparisons": 0,
    "outdated_scans_are_used": 0,
    "outdated_rows_are_used": 0,
}
"""A seed that is known to detect each mutation.

Any code change can alter a seed's run. If the listed seed detects nothing, the next seeds with the
same profile are tried. Scenarios detect more mutations, and do not depend on chance.
"""
TRIES = 5
FAULTY_MUTATION_ERRORS = (
    "TypeError",
    "AttributeError",
    "NameError",
    "ImportError",
    "KeyError",
    "RuntimeError",
)
"""Exceptions that indicate a faulty mutation. They do not count as detecting it."""


@dataclass(frozen=True, slots=True)
class MutationResult:
    """The result of one run with a mutation, or without any if `mutation` is empty.

    `seconds` is CPU time.
    """

    mutation: str
    detector: str
    is_detected: bool
    operations: int
    seconds: float
    error: str


Work = tuple[str, str, int]
"""A mutation name (empty for none), a scenario name, and the seed to run if that name is empty."""


def run_mutated_seed(mutation: str, seed: int) -> RunResult:
    """Run one seed with a mutation applied. The caller must use a separate process."""
    broken = MUTATIONS[mutation]
    if broken.profile == SINGLE_DRIVE:
        return run_drive_seed(seed, lambda: broken.apply(None))
    if broken.profile == POSTGRES:
        return run_postgres_seed(seed, lambda: broken.apply(None))
    return run_seed(seed, mutate=broken.apply)


def seed_step(mutation: str) -> int:
    """Return the distance between the seeds that suit a mutation."""
    return 1 if MUTATIONS[mutation].profile in (SINGLE_DRIVE, POSTGRES) else len(PROFILES)


def run_mutations(
    workers: int, mutations: Collection[str], *, by_seeds: bool
) -> Iterator[MutationResult]:
    """Run the scenarios and seeds for the given mutations, and yield each result.

    Every scenario runs unmodified, and once with each selected mutation that it targets. Seeds run
    for the mutations that have no scenario, or with `by_seeds` for all that have a known seed.
    """
    context = multiprocessing.get_context("fork")
    scripted = {mutation for script in SCENARIOS.values() for mutation in script.mutations}
    works: list[Work] = [
        (mutation, name, 0)
        for name, script in SCENARIOS.items()
        for mutation in ("", *script.mutations)
        if not mutation or mutation in mutations
    ]
    left = {
        r: seed
        for r, seed in DETECTING_SEEDS.items()
        if r in mutations and (by_seeds or r not in scripted)
    }
    with context.Pool(workers, maxtasksperchild=1) as pool:
        yield from pool.imap(run_work, works, chunksize=1)
        for _ in range(TRIES):
            for row in pool.imap(run_work, [(r, "", s) for r, s in left.items()], chunksize=1):
                if row.is_detected:
                    del left[row.mutation]
                    yield row
                else:
                    left[row.mutation] += seed_step(row.mutation)
        yield from (
            MutationResult(mutation, f"seed {seed}", False, 0, 0.0, "")
            for mutation, seed in left.items()
        )


def run_work(work: Work) -> MutationResult:
    """Run one scenario or seed with its mutation. The caller must use a separate process."""
    mutation, script, seed = work
    began = time.process_time()
    if script:
        result = run_scenario(script, MUTATIONS[mutation].apply if mutation else None)
    else:
        result = run_mutated_seed(mutation, seed)
    error = (result.error.strip().splitlines() or [""])[-1]
    seconds = time.process_time() - began
    detected = bool(error) and not error.startswith(FAULTY_MUTATION_ERRORS)
    detector = script or f"seed {seed} ({MUTATIONS[mutation].profile})"
    return MutationResult(
        mutation,
        detector,
        detected or (not mutation and bool(error)),
        result.operations,
        seconds,
        error,
    )


def report_mutations(workers: int, *, by_seeds: bool = False) -> bool:
    """Print which scenario or seed detects each mutation.

    Return True if all mutations were detected and all unmodified scenarios passed.
    """
    mutations = sorted(MUTATIONS)
    seconds, detected, is_ok = 0.0, set[str](), True
    for row in run_mutations(workers, mutations, by_seeds=by_seeds):
        seconds += row.seconds
        if not row.mutation:
            if row.is_detected:
                is_ok = False
                print(f"{row.detector}: FAILED without any mutation: {row.error}", flush=True)
            continue
        if row.is_detected:
            detected.add(row.mutation)
        is_ok = is_ok and row.is_detected
        word = "detected" if row.is_detected else "NOT DETECTED"
        print(f"{row.mutation}: {word} by {row.detector}")
        print(f"    the rule: {MUTATIONS[row.mutation].rule}")
        print(f"    after {row.operations} operations, {row.seconds:.1f} s: {row.error[:160]}")
        sys.stdout.flush()
    for promise in PROMISES:
        for name in promise.mutations:
            if name in mutations and name not in detected:
                is_ok = False
                print(f"NOT DETECTED: {name} ({promise.rule})")
        if promise.exemption:
            print(f"no mutation: {promise.rule}: {promise.exemption}")
    for name in sorted(set(mutations) - detected):
        is_ok = False
        print(f"NOT DETECTED: {name}")
    print(
        f"{len(detected)} of {len(mutations)} mutations were detected; {len(SCENARIOS)} scenarios, "
        f"{seconds:.0f} s"
    )
    return is_ok
