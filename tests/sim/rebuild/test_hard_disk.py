"""The hard-disk model on which the rebuild and scrub figures rest."""

import pytest

from tests.support.hard_disk import HardDisk

MB = 1_000_000


def test_requests_queue_and_only_a_continued_request_needs_no_seek() -> None:
    disk = HardDisk()
    assert disk.read(0.0, "a", 0, MB) == pytest.approx(0.015)
    assert disk.read(0.0, "a", MB, MB) == pytest.approx(0.020)
    assert disk.read(0.0, "b", 2 * MB, MB) == pytest.approx(0.035)
    assert disk.write_direct(1.0, "a", 2 * MB, MB) == pytest.approx(1.015)
    assert disk.usage == pytest.approx((4, 3, 0.050, 3 * MB, MB))


def test_a_flush_seeks_and_pays_once_for_the_buffered_writes_of_its_file() -> None:
    disk = HardDisk()
    disk.write_buffered("a", 2 * MB)
    disk.write_buffered("b", 8 * MB)
    assert disk.flush(0.0, "a") == pytest.approx(0.020)
    assert disk.flush(0.0, "a") == pytest.approx(0.030)
