"""The access log as a file."""

import asyncio
import errno
import os
from pathlib import Path

import pytest

from gateway.http.access_log import AccessLog
from placement.runtime.clock import SystemClock


def test_full_disk_drops_lines_without_merging_them(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write, room = os.write, [10]

    def limited(descriptor: int, data: bytes) -> int:
        if not room[0]:
            raise OSError(errno.ENOSPC, "No space left on device")
        written = write(descriptor, data[: room[0]])
        room[0] -= written
        return written

    async def scenario() -> None:
        path = tmp_path / "log"
        log = AccessLog(path, clock=SystemClock())
        monkeypatch.setattr("gateway.http.access_log.os.write", limited)
        for line in ("first\n", "second\n", "third\n"):
            log.write_line(line)
        log.flush()
        log.write_line("fourth\n")
        log.flush()
        while log.lost_total < 3:  # noqa: ASYNC110 - counted by the writer thread
            await asyncio.sleep(0.001)
        room[0] = 1000
        log.write_line("fifth\n")
        await log.close()
        assert path.read_text().splitlines() == ["first", "seco", "fifth"]
        assert log.lost_total == 3

    asyncio.run(asyncio.wait_for(scenario(), 10))
