"""The access log: one line per request, written in a thread. See ops/docs/access-log.md."""

import asyncio
import contextlib
import logging
import os
import queue
import re
import stat
import threading
import time
from functools import lru_cache
from pathlib import Path
from urllib.parse import quote

from gateway.http.message import HttpRequest
from placement.runtime.clock import Clock

logger = logging.getLogger("ostraka.http")

_FLUSH_DELAY_SECONDS = 0.5
_FLUSH_LINES = 512
_WAITING_BYTES_MAX = 8 * 1024 * 1024
_PIPE_WRITE_BYTES = 4096
"""The largest atomic write to a pipe (PIPE_BUF). It keeps workers' lines from mixing."""
_AGENT_CHARACTERS_MAX = 256
_TARGET_CHARACTERS_MAX = 2048
_CLOSE_TIMEOUT_SECONDS = 5.0
_REOPEN_SENTINEL = b""
"""A marker in the writer thread's queue that tells it to reopen the file."""
_STDOUT = 1
_KEY_SAFE_CHARACTERS = "!$&'()*+,-./:;=@_~"
_SAFE_TEXT_PATTERN = re.compile(rf"[A-Za-z0-9{re.escape(_KEY_SAFE_CHARACTERS)}]*", re.ASCII)
"""Matches text that needs no percent-encoding."""


def format_line(request: HttpRequest, *, at_ns: int) -> str:
    """Format a finished request as an access log line, without secrets or the query string."""
    seconds, nanoseconds = divmod(at_ns, 1_000_000_000)
    agent = request.headers.get("user-agent", "")[:_AGENT_CHARACTERS_MAX]
    return (
        f"{_format_time(seconds)}.{nanoseconds // 1_000_000:03d}Z {request.remote or '-'} {request.request_id}"
        f" {request.operation or '-'} {_quote_cached(request.bucket)} {_quote_field(request.key)}"
        f" {request.status} {request.error_code or '-'} {request.bytes_in} {request.bytes_out}"
        f" {request.total_seconds * 1000:.3f} {request.first_byte_seconds * 1000:.3f}"
        f' {_quote_cached(request.access_key)} "{_quote_agent(agent)}"\n'
    )


@lru_cache(maxsize=2)
def _format_time(seconds: int) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(seconds))


@lru_cache(maxsize=256)
def _quote_agent(agent: str) -> str:
    return quote(agent, safe=" " + _KEY_SAFE_CHARACTERS)


def _quote_field(text: str) -> str:
    if not text:
        return "-"
    if len(text) <= _TARGET_CHARACTERS_MAX and _SAFE_TEXT_PATTERN.fullmatch(text) is not None:
        return text
    return quote(text[:_TARGET_CHARACTERS_MAX], safe=_KEY_SAFE_CHARACTERS, errors="replace")


_quote_cached = lru_cache(maxsize=256)(_quote_field)
"""A cached `_quote_field` for values that repeat: bucket names and access keys."""


class AccessLog:
    """Buffers log lines for up to half a second and writes them in a thread.

    A full disk or a stalled reader of stdout loses lines but never blocks requests: once 8 MiB are
    pending, new lines are dropped and counted in `lost_total`. If `path` is None, the log goes to
    stdout.
    """

    def __init__(self, path: Path | None, *, clock: Clock) -> None:
        self.lost_total = 0
        self._path = path
        self._clock = clock
        self._lines: list[str] = []
        self._timer: asyncio.TimerHandle | None = None
        self._waiting_bytes = 0
        self._lock = threading.Lock()
        self._queue: queue.SimpleQueue[bytes | None] = queue.SimpleQueue()
        self._descriptor = self._open()
        self._has_partial_line = False
        """Whether the file ends with an incomplete line."""
        self._thread = threading.Thread(target=self._run_write_loop, name="access-log", daemon=True)
        self._thread.start()

    def write(self, request: HttpRequest) -> None:
        """Log a finished request. Call this on the event loop."""
        self.write_line(format_line(request, at_ns=self._clock.now_ns()))

    def write_line(self, line: str) -> None:
        """Log a line that ends with a newline. Call this on the event loop."""
        self._lines.append(line)
        if len(self._lines) >= _FLUSH_LINES:
            self.flush()
        elif self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(_FLUSH_DELAY_SECONDS, self.flush)

    def flush(self) -> None:
        """Pass the buffered lines to the writer thread."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        lines, self._lines = self._lines, []
        if not lines:
            return
        block = "".join(lines).encode()
        with self._lock:
            full = self._waiting_bytes + len(block) > _WAITING_BYTES_MAX
            if full:
                self.lost_total += len(lines)
            else:
                self._waiting_bytes += len(block)
        if not full:
            self._queue.put(block)

    def reopen(self) -> None:
        """Reopen the log file after it has been rotated."""
        self.flush()
        self._queue.put(_REOPEN_SENTINEL)

    async def close(self) -> None:
        """Write the remaining lines, waiting at most a few seconds."""
        self.flush()
        self._queue.put(None)
        await asyncio.to_thread(self._thread.join, _CLOSE_TIMEOUT_SECONDS)

    def _open(self) -> int:
        if self._path is None:
            return os.dup(_STDOUT)
        flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC
        return os.open(self._path, flags, 0o640)

    def _run_write_loop(self) -> None:
        while (block := self._queue.get()) is not None:
            if block is _REOPEN_SENTINEL:
                self._replace_file()
                continue
            self._write_block(block)
            with self._lock:
                self._waiting_bytes -= len(block)
        with contextlib.suppress(OSError):
            os.close(self._descriptor)

    def _replace_file(self) -> None:
        try:
            descriptor = self._open()
        except OSError as error:
            logger.warning("cannot reopen the access log: %s", error)
            return
        os.close(self._descriptor)
        self._descriptor, self._has_partial_line = descriptor, False

    def _write_block(self, block: bytes) -> None:
        """Write a block of lines. Writes to a pipe are split at line boundaries.

        If a full disk leaves an incomplete line, the next write starts with a newline.
        """
        start = 0
        try:
            if self._has_partial_line:
                os.write(self._descriptor, b"\n")
                self._has_partial_line = False
            limit = len(block)
            if stat.S_ISFIFO(os.fstat(self._descriptor).st_mode):
                limit = _PIPE_WRITE_BYTES
            while start < len(block):
                end = len(block)
                if end - start > limit:
                    end = block.rfind(b"\n", start, start + limit) + 1
                    end = end or block.index(b"\n", start) + 1
                start += os.write(self._descriptor, memoryview(block)[start:end])
        except OSError as error:
            self._has_partial_line = self._has_partial_line or (
                start > 0 and block[start - 1 : start] != b"\n"
            )
            self.lost_total += block.count(b"\n", start)
            logger.warning("cannot write to the access log: %s", error)
