"""Drives that disappear while the store runs or between two starts, and come back empty."""

import hashlib
import itertools
import operator
import random
import shutil
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.functional.conftest import error_of
from tests.functional.drive_checks import await_problem, await_repaired
from tests.support.health_oracle import HealthOracle, check_health, taken_away
from tests.support.sampling import sample_cases
from tests.support.store_process import StoreProcess, served
from tests.support.waiting import eventually

PAIRS = [(1, 2), (2, 6)]
"""Drive 2 is lost again after it has been replaced."""
EVERY_PAIR = list(itertools.combinations(range(1, 7), 2))
SIZES = (0, 1, 5_000, 16_384, 16_385, 200_000, 1_048_577, 6_000_000)


@pytest.fixture
def one_worker_store(directory: Path) -> Iterator[StoreProcess]:
    """A store whose requests all share one view of the drives. Each worker has its own."""
    with served(directory, ("--workers", "1")) as store:
        yield store


def fill_singly(s3: Any, bucket: str, seed: int) -> dict[str, str]:
    """Write objects of all sizes with single PUTs, and return their digests."""
    rng = random.Random(seed)
    digests = {}
    for number, size in enumerate(SIZES):
        body = rng.randbytes(size)
        s3.put_object(Bucket=bucket, Key=f"{seed}/{number}", Body=body)
        digests[f"{seed}/{number}"] = hashlib.sha256(body).hexdigest()
    return digests


def fill(s3: Any, bucket: str, seed: int) -> dict[str, str]:
    """Write objects of all sizes and one multipart object, and return their digests."""
    digests = fill_singly(s3, bucket, seed)
    rng = random.Random(-seed)
    parts = [rng.randbytes(5 << 20), rng.randbytes(70_000)]
    upload = s3.create_multipart_upload(Bucket=bucket, Key=f"{seed}/parts")["UploadId"]
    done = [
        {
            "PartNumber": n,
            "ETag": s3.upload_part(
                Bucket=bucket, Key=f"{seed}/parts", UploadId=upload, PartNumber=n, Body=part
            )["ETag"],
        }
        for n, part in enumerate(parts, 1)
    ]
    s3.complete_multipart_upload(
        Bucket=bucket, Key=f"{seed}/parts", UploadId=upload, MultipartUpload={"Parts": done}
    )
    digests[f"{seed}/parts"] = hashlib.sha256(b"".join(parts)).hexdigest()
    return digests


def check(s3: Any, bucket: str, digests: dict[str, str]) -> None:
    """Assert that every object has the expected digest."""
    for key, digest in digests.items():
        body = s3.get_object(Bucket=bucket, Key=key)["Body"].read()
        assert hashlib.sha256(body).hexdigest() == digest, key


def accepts_writes(s3: Any, bucket: str) -> bool:
    try:
        s3.put_object(Bucket=bucket, Key="probe", Body=b"probe")
    except s3.exceptions.ClientError:
        return False
    return True


def offline_drives(store: StoreProcess) -> list[str]:
    """Return the paths of the drives that are offline."""
    return [drive["path"] for drive in store.admin("status")["drives"] if drive["state"] != "up"]


def await_healthy(store: StoreProcess, seconds: float = 90) -> None:
    """Wait until nothing is pending and every drive is up."""

    def is_healthy() -> bool:
        status = store.admin("status")
        return bool(status["state"] == "ok" and status["repairs_pending"] == 0)

    eventually(is_healthy, seconds)
    check_health(store)


@pytest.mark.slow
@pytest.mark.timeout(60 + 60 * len(EVERY_PAIR))
@pytest.mark.soak
@pytest.mark.parametrize("pairs", [PAIRS, sample_cases(EVERY_PAIR, 3)])
def test_any_two_drives_can_be_lost_and_replaced(
    own_store: StoreProcess, pairs: list[tuple[int, int]]
) -> None:
    store = own_store
    store.client().create_bucket(Bucket="pairs")
    digests = fill(store.client(), "pairs", 0)
    for seed, pair in enumerate(pairs, 1):
        store.stop()
        for number in pair:
            shutil.rmtree(store.directory / f"drive{number}")
        store.start()
        check(store.client(), "pairs", digests)
        check_health(store)
        write = fill if seed == 1 else fill_singly
        more = write(store.client(), "pairs", seed)
        check(store.client(), "pairs", more)
        digests |= more
        for number in pair:
            (store.directory / f"drive{number}").mkdir()
        # The rebuilt shards are read once the next pair of drives is lost.
        await_healthy(store)
    check(store.client(), "pairs", digests)


def remove_drive(drive: Path) -> None:
    """Remove a drive's directory atomically, because the store still writes there."""
    gone = drive.rename(drive.with_suffix(".gone"))
    shutil.rmtree(gone, ignore_errors=True)


@pytest.mark.faults
@pytest.mark.timeout(300)
def test_two_drives_vanish_under_load_and_no_request_fails(own_store: StoreProcess) -> None:
    store = own_store
    store.client().create_bucket(Bucket="load")
    digests = fill(store.client(), "load", 1)
    failures: list[BaseException] = []
    stop = threading.Event()
    turns = [0] * 4

    def work(number: int) -> None:
        s3 = store.client()
        rng = random.Random(number)
        while not stop.wait(0.05):  # also before the store notices a lost drive
            turns[number] = turn = turns[number] + 1
            try:
                body = rng.randbytes(rng.choice(SIZES[:-1]))
                s3.put_object(Bucket="load", Key=f"t{number}/{turn}", Body=body)
                got = s3.get_object(Bucket="load", Key=f"t{number}/{turn}")["Body"].read()
                assert got == body
                key = rng.choice(sorted(digests))
                got = s3.get_object(Bucket="load", Key=key)["Body"].read()
                assert hashlib.sha256(got).hexdigest() == digests[key]
            except BaseException as error:
                failures.append(error)
                return

    def let_them_work() -> None:
        wanted = [turn + 4 for turn in turns]
        eventually(lambda: bool(failures) or all(map(operator.ge, turns, wanted, strict=False)), 60)

    threads = [threading.Thread(target=work, args=(n,)) for n in range(len(turns))]
    for thread in threads:
        thread.start()
    try:
        let_them_work()
        for offline, number in enumerate((2, 5), 1):
            remove_drive(store.directory / f"drive{number}")
            eventually(lambda offline=offline: len(offline_drives(store)) == offline, 60)  # type: ignore[misc]
            let_them_work()
    finally:
        stop.set()
        for thread in threads:
            thread.join()
    assert not failures, failures[0]
    check_health(store)
    for number in (2, 5):
        (store.directory / f"drive{number}").mkdir()
    await_repaired(store, "load")
    # Now the objects can be read only with the rebuilt shards.
    store.kill()
    for number in (1, 3):
        remove_drive(store.directory / f"drive{number}")
    check(store.start().client(), "load", digests)


@pytest.mark.faults
@pytest.mark.timeout(300)
def test_corrupted_shards_fail_no_request_and_are_rebuilt(own_store: StoreProcess) -> None:
    store = own_store
    s3 = store.client()
    s3.create_bucket(Bucket="flip")
    digests = fill(s3, "flip", 3)
    rng = random.Random(11)
    damaged = 0
    for drive in (1, 4):
        for file in sorted((store.directory / f"drive{drive}").rglob("*")):
            if file.is_file() and ("files" in file.parts or "segments" in file.parts):
                with file.open("r+b") as handle:
                    size = file.stat().st_size
                    for _ in range(64):
                        position = rng.randrange(min(size, 2 << 20))
                        handle.seek(position)
                        byte = handle.read(1)
                        handle.seek(position)
                        handle.write(bytes([byte[0] ^ 0x40]))
                damaged += 1
    assert damaged
    for _ in range(2):
        check(s3, "flip", digests)
    # A read reports damage to the keeper shortly after it has responded.
    eventually(lambda: store.metrics()["ostraka_repairs_total"] > 0, 60, "nothing was rebuilt")
    await_healthy(store)
    check(s3, "flip", digests)
    assert store.metrics()["ostraka_internal_errors_total"] == 0


@pytest.mark.faults
@pytest.mark.timeout(300)
def test_too_many_offline_drives_cause_503_until_they_return(
    one_worker_store: StoreProcess,
) -> None:
    store = one_worker_store
    s3 = store.client()
    s3.create_bucket(Bucket="away")
    digests = fill(s3, "away", 5)
    for number in (1, 3, 6):
        (store.directory / f"drive{number}").rename(store.directory / f"away{number}")
    # Until the node notices, it can still read through the files that it has open.
    HealthOracle.of_store(store).check(lambda health: not health.reads_work)
    refused = []
    for key in digests:
        try:
            s3.get_object(Bucket="away", Key=key)["Body"].read()
        except s3.exceptions.ClientError as error:
            refused.append(error.response)
        assert s3.head_object(Bucket="away", Key=key)["ResponseMetadata"]["HTTPStatusCode"] == 200
    assert len(refused) >= 4
    for response in refused:
        assert response["Error"]["Code"] == "ServiceUnavailable"
        assert response["ResponseMetadata"]["HTTPStatusCode"] == 503
    copied = error_of(
        s3.upload_part_copy,
        Bucket="away",
        Key="copy",
        PartNumber=1,
        UploadId=s3.create_multipart_upload(Bucket="away", Key="copy")["UploadId"],
        CopySource={"Bucket": "away", "Key": "5/7"},
    )
    assert copied == ("ServiceUnavailable", 503)
    rescued = error_of(
        s3.copy_object, Bucket="away", Key="rescue", CopySource={"Bucket": "away", "Key": "5/7"}
    )
    assert rescued == ("ServiceUnavailable", 503)
    digests |= fill_singly(s3, "away", 6)  # m + 1 drives remain
    with taken_away([store.directory / "drive2"]):
        await_problem(store, "too_few_writable_drives")
        # Until the gateway has noticed, the drive fails during the write, and two copies suffice.
        eventually(lambda: not accepts_writes(s3, "away"), 60)
        for size in (1, 200_000):
            refused_put = error_of(s3.put_object, Bucket="away", Key="new", Body=bytes(size))
            assert refused_put == ("ServiceUnavailable", 503)
    for number in (1, 3, 6):
        (store.directory / f"away{number}").rename(store.directory / f"drive{number}")
    await_healthy(store)
    check(s3, "away", digests)
    assert store.metrics()["ostraka_internal_errors_total"] == 0


@pytest.mark.faults
def test_serve_does_not_start_until_all_but_m_drives_are_back(own_store: StoreProcess) -> None:
    store = own_store
    store.client().create_bucket(Bucket="away")
    digests = fill_singly(store.client(), "away", 7)
    assert store.stop() == 0
    first, second, third, *_ = sorted(store.directory.glob("drive?"))
    with taken_away([first, second]):
        with taken_away([third]):
            status, output = store.run_to_end(60)
            assert status == 1
            assert "3 drives are missing" in output
        check(store.start().client(), "away", digests)
