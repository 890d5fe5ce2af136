"""The keys of records of the metadata's log in segments: the revisions that a record leads from and to, and its
term."""

from typing import NamedTuple

_BEFORE, _TERM = 6, 12


class LogKey(NamedTuple):
    """`is_first`: of a term's first record, which changes nothing."""

    before: int
    term: int
    after: int
    is_first: bool


def encode_log_key(key: LogKey) -> bytes:
    """17 bytes, as every record's key."""
    return b"".join(
        (
            key.before.to_bytes(_BEFORE, "big"),
            key.term.to_bytes(_TERM - _BEFORE, "big"),
            (key.after - key.before).to_bytes(16 - _TERM, "big"),
            bytes([key.is_first]),
        )
    )


def decode_log_key(data: bytes) -> LogKey:
    """The other way."""
    before = int.from_bytes(data[:_BEFORE], "big")
    return LogKey(
        before,
        int.from_bytes(data[_BEFORE:_TERM], "big"),
        before + int.from_bytes(data[_TERM:16], "big"),
        bool(data[16]),
    )


def is_needed(key: bytes, covered: int | None) -> bool:
    """Whether a record must be kept where the copy of the metadata leads up to that revision; None: nobody
    needs the log."""
    return covered is not None and decode_log_key(key).after >= covered
