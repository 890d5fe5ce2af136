"""After damage to one file of a store, every object stays readable and the damage is repaired.

`make soak` applies one damage to each kind of file, and CASES_SEED selects other damages. With
ALL_CASES=1 it applies every damage to every kind of file, in a running and in a stopped store.
"""

import contextlib
import os
import random
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

import pytest

from tests.functional.damaged_store import KILLED, RUNNING, STOPPED, DamagedStore
from tests.functional.stored_files import KINDS, Kind, damages, files_of

ALL_CASES = bool(os.environ.get("ALL_CASES"))


@pytest.fixture(scope="module")
def damaged(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DamagedStore]:
    made = DamagedStore(tmp_path_factory.mktemp("damaged"))
    try:
        made.make()
        yield made
    finally:
        made.store.kill()


@pytest.mark.soak
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.name.replace(" ", "-"))
def test_damage_to_any_file_loses_no_object(damaged: DamagedStore, kind: Kind) -> None:
    strike_all(damaged, kind, RUNNING, STOPPED, KILLED)


@pytest.mark.soak
@pytest.mark.timeout(3600)
def test_damaged_keys_are_restored_from_copies_on_the_drives(tmp_path: Path) -> None:
    damaged = DamagedStore(tmp_path, "--key-on-drives")
    try:
        damaged.make()
        for kind in KINDS:
            if kind.name in ("cluster key", "credentials", "copy of the keys"):
                strike_all(damaged, replace(kind, startup_error=""), STOPPED)
    finally:
        damaged.store.kill()


@pytest.mark.soak
@pytest.mark.timeout(600)
@pytest.mark.parametrize(("kind", "name"), [("metadata", "zeros"), ("segment", "bit in envelope")])
def test_status_reports_damage_to_a_running_store(
    damaged: DamagedStore, kind: str, name: str
) -> None:
    (found,) = [each for each in KINDS if each.name == kind]
    struck = damaged.strike(found, RUNNING, lambda _: name)
    assert struck is not None
    assert struck[1].failure == ""


def strike_all(damaged: DamagedStore, kind: Kind, *times: str) -> None:
    """Apply every damage to a kind of file in each store state, or a sample of one, and assert that
    none caused a failure.
    """
    failures: list[str] = []
    done: list[str] = []
    tried = 0

    def choose(names: list[str]) -> str | None:
        return next((name for name in in_order(names, kind) if name not in done), None)

    for when in in_order(times, kind):
        done.clear()
        while (ALL_CASES or not tried) and (struck := damaged.strike(kind, when, choose)):
            name, outcome = struck
            assert len(done) < 99, f"the same damage keeps appearing under new names: {done}"
            done.append(name)
            tried += 1
            message = outcome.failure or outcome.message or "no output"
            print(f"{kind.name}, {name}, {when}: {outcome.seconds:.1f} s, {message[:160]}")
            if outcome.failure:
                failures.append(f"{name}, {when}: {outcome.failure}")
        if done and when == STOPPED:
            break  # files that survive a clean stop are no different after a crash
    assert not failures, "\n".join(failures)
    assert tried, "there was no such file"


def in_order(cases: Sequence[str], kind: Kind) -> Sequence[str]:
    """Return the cases in the order of trying. For a sample, that differs for each kind of file."""
    seed = f"{os.environ.get('CASES_SEED', '0')} {kind.name}"
    return cases if ALL_CASES else random.Random(seed).sample(cases, len(cases))


UPLOAD_DAMAGES = ("bit in all", "cut", "zeros", "empty", "gone")


@pytest.mark.soak
def test_damage_to_an_unfinished_shard_does_not_lose_its_object(damaged: DamagedStore) -> None:
    for damage in UPLOAD_DAMAGES:
        damaged.strike_upload(damage)
        damaged.await_healthy()


@pytest.mark.faults
@pytest.mark.timeout(300)
def test_damaged_files_on_two_drives_lose_no_data(tmp_path: Path) -> None:
    """Apply a sample of the damages, and check that every file has a row in `KINDS`."""
    damaged = DamagedStore(tmp_path)
    directory = damaged.directory
    struck: set[str] = set()

    def strike(drive: str, *names: str) -> None:
        for kind, paths in files_of(directory).items():
            for name in names:
                if name.startswith(f"{kind.name}: "):
                    for path in paths:
                        if drive in path.relative_to(directory).parts and name not in struck:
                            # The keeper may remove files while it repairs them.
                            with contextlib.suppress(FileNotFoundError, KeyError):
                                found = damages(kind, path, directory, tmp_path)
                                found[name.partition(": ")[2]](path)
                                struck.add(name)

    try:
        damaged.use()
        files_of(directory)
        damaged.store.kill()
        strike("drive1", "identity: bit in slot", "index: zeros", "segment: bit in envelope")
        strike("drive2", "identity: gone", "shard file: cut", "index's log: bit in quarter 2")
        damaged.store.start()
        damaged.check_contents()
        damaged.await_healthy()
        strike("drive3", "segment: bit in payload", "shard file: bit in end")
        strike("drive4", "shard file: gone", "age of the metadata: empty")
        strike("drive4", "shard file: stripes swapped")
        assert len(struck) == 11
        damaged.check_contents()
        damaged.await_healthy()
        assert damaged.store.stop() == 0
        files_of(directory)
    finally:
        damaged.store.kill()
