"""Encodes the key of a metadata log record in a segment: its revisions and log section number."""

from typing import NamedTuple

_BEFORE, _TERM = 6, 12


class LogKey(NamedTuple):
    """A log record's revisions and section (`term`). `is_first` marks a section's start record."""

    before: int
    term: int
    after: int
    is_first: bool


def encode_log_key(key: LogKey) -> bytes:
    """Encode a log key in 17 bytes, the size of every segment record's key."""
    return b"".join(
        (
            key.before.to_bytes(_BEFORE, "big"),
            key.term.to_bytes(_TERM - _BEFORE, "big"),
            (key.after - key.before).to_bytes(16 - _TERM, "big"),
            bytes([key.is_first]),
        )
    )


def decode_log_key(data: bytes) -> LogKey:
    before = int.from_bytes(data[:_BEFORE], "big")
    return LogKey(
        before,
        int.from_bytes(data[_BEFORE:_TERM], "big"),
        before + int.from_bytes(data[_TERM:16], "big"),
        bool(data[16]),
    )


def is_log_record_needed(key: bytes, covered: int | None) -> bool:
    """Return whether a log record must be kept, given a metadata snapshot up to revision `covered`.

    `covered` is None if the store has no log.
    """
    return covered is not None and decode_log_key(key).after >= covered
