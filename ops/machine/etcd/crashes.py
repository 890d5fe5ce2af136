"""Works out why this machine's etcd member exited, and records that for the agent.

The record is kept inside the member's data directory, so that it moves aside together with the data it describes.
"""

import json
import re
from enum import Enum
from pathlib import Path
from typing import Final

import msgspec

from ops.machine.directory import MachineDirectory
from ops.store.directory import write_durably

_REASON_CHARACTERS_MAX: Final = 300
_GO_CRASH_PREFIXES: Final = ("panic: ", "fatal error: ", "unexpected fault address")
_DATA_MISMATCH_MESSAGE: Final = "found data inconsistency with peers"
_ENVIRONMENT_ERROR_PATTERN: Final = re.compile(
    r"address already in use|cannot assign requested address|no such host|no space left|disk quota exceeded"
    r"|file too large|permission denied|operation not permitted|read-only file system|too many open files"
    r"|out of memory|cannot allocate memory|resource temporarily unavailable|already locked|tls: |x509: |/tls/",
    re.IGNORECASE,
)


class ExitCause(Enum):
    """The kind of problem that made etcd exit."""

    OTHER = "other"
    """A signal, or a problem that new data would not cure, such as a port in use or a full disk."""
    DATA = "data"
    """A panic or fatal error that the environment does not explain."""
    MISMATCH = "mismatch"
    """etcd's initial check found that some peer has different data. The peer may be the damaged member."""


class CrashRecord(msgspec.Struct, frozen=True):
    """The cause of the etcd member's most recent exit."""

    cause: ExitCause = ExitCause.OTHER
    reason: str = ""
    count: int = 0
    """The number of consecutive exits with `ExitCause.DATA`."""


def fatal_reason(line: str) -> str:
    """Return the error in a line of etcd's output that announces a crash, or "" for any other line."""
    if line.startswith(_GO_CRASH_PREFIXES):
        return line.strip()
    if not line.startswith(('{"level":"fatal"', '{"level":"panic"')):
        return ""
    try:
        entry = json.loads(line)
    except ValueError:
        return line.strip()
    return ": ".join(str(entry[name]) for name in ("msg", "error") if name in entry)


def record_exit(previous: CrashRecord, reason: str) -> CrashRecord:
    """Return the crash record after an exit. `reason` is etcd's first fatal error, or ""."""
    short = reason[:_REASON_CHARACTERS_MAX]
    if _DATA_MISMATCH_MESSAGE in reason:
        return CrashRecord(ExitCause.MISMATCH, short, previous.count)
    if not reason or _ENVIRONMENT_ERROR_PATTERN.search(reason):
        return CrashRecord(ExitCause.OTHER, short)
    return CrashRecord(ExitCause.DATA, short, previous.count + 1)


def read_crashes(directory: MachineDirectory) -> CrashRecord:
    """Read the etcd member's crash record. A missing or damaged file yields an empty record."""
    try:
        return msgspec.json.decode(_crash_record_path(directory).read_bytes(), type=CrashRecord)
    except OSError, ValueError:
        return CrashRecord()


def write_crashes(directory: MachineDirectory, record: CrashRecord) -> None:
    """Store the etcd member's crash record, or delete the file if it is empty. Raises OSError."""
    if record == CrashRecord():
        _crash_record_path(directory).unlink(missing_ok=True)
    else:
        write_durably(_crash_record_path(directory), msgspec.json.encode(record) + b"\n")


def _crash_record_path(directory: MachineDirectory) -> Path:
    return directory.etcd_data / "member" / "last-crash.json"
