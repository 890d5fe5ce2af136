"""Mends a flipped bit in SQLite's write-ahead log, before SQLite opens it.

SQLite reads the log up to the first frame whose checksum is wrong and silently drops the rest: right for
a write that was torn, and the end of all later commits where one bit has flipped. The checksum is a linear
function modulo 2^32, so the bit whose change makes it right is found at once; by chance one is found in less
than one of 10^9 torn frames. The upper bits of words weigh the same in several places of a page: then other
copies of the page decide, of which most bytes are the same, or the next frame.

Format: https://www.sqlite.org/fileformat2.html#the_write_ahead_log. The header and each frame carry two
32-bit sums over themselves, that of a frame going on from the one before.
"""

import contextlib
import logging
import os
import struct
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache
from itertools import takewhile
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

HEADER_SIZE_BYTES, FRAME_HEAD_SIZE_BYTES = 32, 24
_HEADER = struct.Struct(">8I")
_FRAME_HEAD = struct.Struct(">6I")
_MAGIC, _VERSION = 0x377F0682, 3_007_000
"""The last bit of the magic number: the words of the sums are big-endian."""
_PAGE_SIZES = frozenset(1 << power for power in range(9, 17))
_FRAMES_AT_ONCE = 512
MENDS_MAX = 100

Sums = tuple[int, int]
Words = NDArray[np.uint32]

log = logging.getLogger("ostraka.metadata")


class LogHealth(NamedTuple):
    """How many bits were `mended`; `is_cut`: a frame is damaged beyond that, and commits that were on
    stable storage stand behind it."""

    mended: int = 0
    is_cut: bool = False


class _Weights(NamedTuple):
    """What each word of a message adds to the two sums, and what the sums before it do."""

    words: Words
    start: tuple[Sums, Sums]

    def after(self, sums: Sums, added: Sums) -> Sums:
        (a, b), (c, d) = self.start
        first = a * sums[0] + b * sums[1] + added[0]
        second = c * sums[0] + d * sums[1] + added[1]
        return first & 0xFFFF_FFFF, second & 0xFFFF_FFFF


@lru_cache(maxsize=4)
def _weights(words: int) -> _Weights:
    """For messages of so many words: each pair (x, y) makes the sums (s, t) to s' = s + t + x and
    t' = t + s' + y."""
    weights = np.zeros((words, 2), np.uint32)
    a, b, c, d = 1, 0, 0, 1
    for pair in reversed(range(words // 2)):
        weights[2 * pair] = (a + b) & 0xFFFF_FFFF, (c + d) & 0xFFFF_FFFF
        weights[2 * pair + 1] = b, d
        a, b, c, d = (each & 0xFFFF_FFFF for each in (a + b, a + 2 * b, c + d, c + 2 * d))
    return _Weights(weights, ((a, b), (c, d)))


@dataclass(frozen=True, slots=True)
class _Form:
    """What the header says of the frames."""

    page_size_bytes: int
    salts: Sums
    sums: Sums
    big_endian: bool

    @property
    def frame_size_bytes(self) -> int:
        return FRAME_HEAD_SIZE_BYTES + self.page_size_bytes

    def words_of(self, data: bytes) -> Words:
        return np.frombuffer(data, ">u4" if self.big_endian else "<u4").astype(np.uint32)


def mend_log(database: str) -> LogHealth:
    """Look at the log of a database that nobody writes, and mend it in place. Raises OSError."""
    path = database + "-wal"
    try:
        fd = os.open(path, os.O_RDWR | os.O_CLOEXEC)
    except FileNotFoundError:
        return LogHealth()
    try:
        health = _mend(fd, database)
        if health.mended:
            os.fsync(fd)
            log.error("%d flipped bits in %s are mended", health.mended, path)
        if health.is_cut:
            log.error("%s is damaged: commits behind that are lost", path)
        return health
    finally:
        os.close(fd)


def _mend(fd: int, database: str) -> LogHealth:
    header = os.pread(fd, HEADER_SIZE_BYTES, 0)
    if len(header) < HEADER_SIZE_BYTES:
        return LogHealth()
    changes: list[_Change] = []
    form = _form_of(header)
    if form is None:
        for changed in _with_a_bit_flipped(header):
            form = _form_of(changed)
            if form is not None and _goes_on(fd, form, HEADER_SIZE_BYTES, form.sums):
                changes.append(_Change(0, changed))
                break
        else:
            return LogHealth()
    sums, place, committed = form.sums, HEADER_SIZE_BYTES, 0
    is_cut = False
    while not is_cut and (frames := _frames(fd, form, place)):
        for frame, added in frames:
            after = _weights(2 + form.page_size_bytes // 4).after(sums, added)
            if _FRAME_HEAD.unpack_from(frame)[2:] != (*form.salts, *after):
                change = _change_of(fd, database, form, _Frame(place, frame, after))
                if change is None or len(changes) >= MENDS_MAX:
                    is_cut = True
                    break
                changes.append(change)
                frame = change.data
            sums = _sums_of(frame)
            committed = place if _pages_of(frame) else committed
            place += form.frame_size_bytes
    sure = list(takewhile(lambda change: change.relies_on <= committed, changes))
    if len(sure) < len(changes):
        place = changes[len(sure)].place
        is_cut = True
    for change in sure:
        os.pwrite(fd, change.data, change.place)
    return LogHealth(len(sure), is_cut and _has_more(fd, form, place))


class _Frame(NamedTuple):
    """A damaged one: `after` are the sums as they follow from what is there."""

    place: int
    data: bytes
    after: Sums


class _Change(NamedTuple):
    """What to write where. `relies_on`: it is right only where a commit at that place or behind it stands."""

    place: int
    data: bytes
    relies_on: int = 0


def _change_of(fd: int, database: str, form: _Form, frame: _Frame) -> _Change | None:
    """How to make a frame sound; None: nobody can tell."""
    fixes = _fixes_of(frame.data, form, frame.after)
    if len(fixes) > 1:
        # The last word of a page weighs what the second sum does: the next frame decides.
        behind = frame.place + form.frame_size_bytes
        fixes = [fix for fix in fixes if _goes_on(fd, form, behind, _sums_of(fix))]
    if len(fixes) == 1:
        return _Change(frame.place, fixes[0])
    # Of the frame's head, or of the page?
    sizes = [_commit_near(fd, form, frame.place, step) for step in (-1, 1)]
    heads = [fix for fix in fixes if fix[:8] != frame.data[:8]]
    likely = [fix for fix in heads if _is_likely_head(fix, sizes)]
    if likely:
        is_told = len(likely) == 1 and not _is_likely_head(frame.data, sizes)
        return _Change(frame.place, likely[0]) if is_told else None
    fixes = [fix for fix in fixes if fix not in heads]
    copies = list(_copies(fd, database, form, frame.place))
    likely = [fix for fix in fixes if _is_likely(frame.data, fix, [copy.page for copy in copies])]
    if len(likely) == 1:
        return _Change(frame.place, likely[0])
    # Nobody reads a page of which the log has a later one: any change will do that leaves its number.
    later = next((copy.place for copy in copies if copy.place > frame.place), None)
    head = frame.data[:FRAME_HEAD_SIZE_BYTES]
    within = [fix for fix in fixes if fix[:FRAME_HEAD_SIZE_BYTES] == head]
    return _Change(frame.place, within[0], later) if within and later is not None else None


def _form_of(header: bytes) -> _Form | None:
    """None for a header that is damaged, or none."""
    magic, version, page_size, _, *salts, first, second = _HEADER.unpack(header)
    if magic & ~1 != _MAGIC or version != _VERSION or page_size not in _PAGE_SIZES:
        return None
    form = _Form(page_size, (salts[0], salts[1]), (first, second), bool(magic & 1))
    words = form.words_of(header[:24])
    weights = _weights(len(words))
    return form if weights.after((0, 0), _added(words, weights)) == form.sums else None


def _commit_near(fd: int, form: _Form, place: int, step: int) -> int:
    """The size of the database, in pages, by the nearest commit before (-1) or behind that place; 0: none."""
    at = place + step * form.frame_size_bytes
    while at >= HEADER_SIZE_BYTES and len(head := os.pread(fd, 16, at)) == 16:
        if head[8:] != struct.pack(">2I", *form.salts):
            break
        if pages := _pages_of(head):
            return pages
        at += step * form.frame_size_bytes
    return 0


def _is_likely_head(frame: bytes, sizes: Sequence[int]) -> bool:
    """Whether page number and size fit in between the commits around them."""
    number, pages = int.from_bytes(frame[:4]), _pages_of(frame)
    known = [size for size in sizes if size]
    if not known:
        return True
    return 0 < number <= max(known) and (not pages or min(known) <= pages <= max(known))


class _Copy(NamedTuple):
    """A page, and where in the log; 0: in the database."""

    place: int
    page: bytes


def _copies(fd: int, database: str, form: _Form, place: int) -> Iterator[_Copy]:
    """The same page in the nearest frames before and behind that place, and in the database."""
    size = form.frame_size_bytes
    number = os.pread(fd, 4, place)
    for step in (-size, size):
        at = place + step
        while at >= HEADER_SIZE_BYTES and len(head := os.pread(fd, 16, at)) == 16:
            if head[8:] != struct.pack(">2I", *form.salts):
                break
            if head[:4] == number:
                yield _Copy(at, os.pread(fd, form.page_size_bytes, at + FRAME_HEAD_SIZE_BYTES))
                break
            at += step
    with contextlib.suppress(OSError), open(database, "rb") as file:
        start = (int.from_bytes(number) - 1) * form.page_size_bytes
        yield _Copy(0, os.pread(file.fileno(), form.page_size_bytes, start))


def _is_likely(frame: bytes, fix: bytes, copies: Sequence[bytes]) -> bool:
    """Whether no copy of the page has what is there at the place that the fix changes."""
    at = next(at for at, (is_, was) in enumerate(zip(frame, fix, strict=True)) if is_ != was)
    inside = at - FRAME_HEAD_SIZE_BYTES
    return inside >= 0 and not any(
        copy[inside : inside + 1] == frame[at : at + 1] for copy in copies
    )


def _with_a_bit_flipped(data: bytes) -> Iterator[bytes]:
    for at in range(len(data)):
        for bit in range(8):
            yield _flipped(data, at, bit)


def _flipped(data: bytes, at: int, bit: int) -> bytes:
    return data[:at] + bytes([data[at] ^ 1 << bit]) + data[at + 1 :]


def _goes_on(fd: int, form: _Form, place: int, sums: Sums) -> bool:
    """Whether a sound frame follows there on these sums."""
    frame = os.pread(fd, form.frame_size_bytes, place)
    if len(frame) < form.frame_size_bytes:
        return False
    weights = _weights(2 + form.page_size_bytes // 4)
    after = weights.after(sums, _added(_covered(frame, form), weights))
    return _FRAME_HEAD.unpack_from(frame)[2:] == (*form.salts, *after)


def _added(words: Words, weights: _Weights) -> Sums:
    first, second = (words[:, None] * weights.words).sum(axis=0, dtype=np.uint32)
    return int(first), int(second)


def _frames(fd: int, form: _Form, place: int) -> list[tuple[bytes, Sums]]:
    """The next whole frames, each with what it adds to the sums."""
    size = form.frame_size_bytes
    data = os.pread(fd, size * _FRAMES_AT_ONCE, place)
    frames = [data[at : at + size] for at in range(0, len(data) - size + 1, size)]
    weights = _weights(2 + form.page_size_bytes // 4)
    return [(frame, _added(_covered(frame, form), weights)) for frame in frames]


def _covered(frame: bytes, form: _Form) -> Words:
    """What the sums of a frame are over."""
    return form.words_of(frame[:8] + frame[FRAME_HEAD_SIZE_BYTES:])


def _sums_of(frame: bytes) -> Sums:
    first, second = _FRAME_HEAD.unpack_from(frame)[4:]
    return first, second


def _pages_of(frame: bytes) -> int:
    """The size of the database after a commit; 0 for a frame that ends none."""
    return int.from_bytes(frame[4:8])


def _fixes_of(frame: bytes, form: _Form, after: Sums) -> list[bytes]:
    """The frame with one bit changed, each way that makes it sound. `after` are the sums as they follow
    from what is there."""
    should = struct.pack(">4I", *form.salts, *after)
    fixes = []
    if (int.from_bytes(frame[8:24]) ^ int.from_bytes(should)).bit_count() == 1:
        fixes.append(frame[:8] + should + frame[FRAME_HEAD_SIZE_BYTES:])
    if frame[8:16] != should[:8]:
        return fixes  # else it is of another round of the log, which has ended here
    stored = _sums_of(frame)
    missing = [np.uint32((stored[side] - after[side]) & 0xFFFF_FFFF) for side in (0, 1)]
    words = _covered(frame, form)
    weights = _weights(len(words)).words
    for bit in range(32):
        value = np.uint32(1 << bit)
        change = np.where(words & value, np.uint32(-(1 << bit) & 0xFFFF_FFFF), value)
        found = (weights[:, 0] * change == missing[0]) & (weights[:, 1] * change == missing[1])
        for word in found.nonzero()[0]:
            at = 4 * int(word) + (3 - bit // 8 if form.big_endian else bit // 8)
            at += 0 if at < 8 else FRAME_HEAD_SIZE_BYTES - 8
            fixes.append(_flipped(frame, at, bit % 8))
    return fixes


def _has_more(fd: int, form: _Form, place: int) -> bool:
    """Whether commits that were on stable storage stand behind a damaged frame: a transaction is begun
    once the one before is flushed, so a sound frame behind the end of one says so."""
    committed = False
    before: Sums | None = None
    weights = _weights(2 + form.page_size_bytes // 4)
    with contextlib.suppress(struct.error):
        while frames := _frames(fd, form, place):
            for frame, added in frames:
                _, pages, *salts, first, second = _FRAME_HEAD.unpack_from(frame)
                if before is not None:
                    if (salts[0], salts[1]) != form.salts:
                        return False  # of another round
                    if committed and weights.after(before, added) == (first, second):
                        return True
                committed = committed or pages != 0
                before = (first, second)
                place += form.frame_size_bytes
    return False
