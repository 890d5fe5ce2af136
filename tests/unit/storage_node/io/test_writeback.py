"""Early writeback never changes or fails a write."""

import os
from pathlib import Path

from storage_node.io.writeback import begin_writeback


def test_writeback_does_not_change_the_file(tmp_path: Path) -> None:
    data = os.urandom(300_000)
    path = tmp_path / "shard"
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT)
    try:
        os.pwrite(descriptor, data, 0)
        begin_writeback(descriptor, 0, len(data))
        os.fdatasync(descriptor)
    finally:
        os.close(descriptor)
    assert path.read_bytes() == data


def test_writeback_failure_is_ignored() -> None:
    reading, writing = os.pipe()
    try:
        begin_writeback(writing, 0, 4096)
        begin_writeback(-1, 0, 4096)
    finally:
        os.close(reading)
        os.close(writing)
