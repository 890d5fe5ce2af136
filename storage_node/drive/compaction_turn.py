"""Lets one of a node's drives at a time compact mostly live segments, across all its processes."""

import os


class CompactionTurn:
    """Permission for one drive to use the free space that several drives may share."""

    def __init__(self, pipe: tuple[int, int] | None = None) -> None:
        self._pipe = pipe
        self._holder: object = None

    def try_take(self, drive: object) -> bool:
        if self._holder is not None:
            return False
        if self._pipe is not None:
            try:
                os.read(self._pipe[0], 1)
            except BlockingIOError:
                return False
        self._holder = drive
        return True

    def release(self, drive: object) -> None:
        """End the turn, if this drive has it."""
        if self._holder is drive:
            self._holder = None
            if self._pipe is not None:
                os.write(self._pipe[1], b"\0")


def open_turn_pipe() -> tuple[int, int]:
    """Return a pipe through which processes share a turn. It holds a byte while the turn is free."""
    pipe = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    os.write(pipe[1], b"\0")
    return pipe
