"""The generator's rules must find the known faults of release 0.3.0, or they have become too weak."""

import re
from pathlib import Path

import pytest

from tests.functional.bucket_history.generator.bucket import Bucket
from tests.functional.bucket_history.generator.run import ALL_STEPS, run_steps
from tests.functional.bucket_history.generator.storage_steps import reencode
from tests.functional.bucket_history.generator.stores import generator_store
from tests.support.compiled_sources import PACKAGES
from tests.support.releases import extract_release
from tests.support.store_process import StoreProcess

RELEASE = "15f81247"
FAULTS = {
    "damage-stays-under-appends": (584, r"rewind --by: "),
    "shared-data-is-charged-again": (72, r"history size: too much"),
    "transition-multiplies-a-log": (968, r"drive space: "),
    "growing-log-cannot-be-copied": (8, r"valid requests: .*OperationAborted.*CopyObject"),
    "retained-data-is-not-charged": (3187, r"history size: too little"),
    "repair-changes-access": (676, r"record repair: .*'(acl|legal_hold|lock)'"),
    "repair-drops-parts": (8053, r"record repair: .*'parts'"),
}
"""For each fault, a seed that reaches it and the violation. Changed steps can need other seeds."""
NO_METADATA_SNAPSHOTS = {"ops.keeper.metadata_snapshots.FIRST_RUN_INTERVAL_DIVISOR": 1.0}
"""Delays the first snapshot by ten minutes. A slow run would otherwise repair exactly from it."""


class FaultFound(Exception):
    pass


class FaultyBucket(Bucket):
    """Continues after violations until the wanted one occurs."""

    settle_seconds = 15

    def __init__(self, store: StoreProcess, seed: int, wanted: str) -> None:
        super().__init__(store, seed)
        self._wanted = wanted

    def report(self, rule: str, violation: str) -> None:
        print(message := f"{rule}: {violation}")
        if re.match(self._wanted, message):
            raise FaultFound


@pytest.mark.soak
@pytest.mark.timeout(600)
@pytest.mark.parametrize("fault", FAULTS)
def test_the_generator_finds_the_faults_of_an_earlier_release(tmp_path: Path, fault: str) -> None:
    release = extract_release(RELEASE, tmp_path / "release", *PACKAGES)
    steps = [step for step in ALL_STEPS if step is not reencode]
    with (
        generator_store(tmp_path, NO_METADATA_SNAPSHOTS, release) as store,
        pytest.raises(FaultFound),
    ):
        run_steps(FaultyBucket(store, *FAULTS[fault]), steps, rounds=1)
