"""What a bucket should hold, who changed it, and how much distinct data that is. No I/O."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

KEYS = ("a", "a/1", "a/2", "a/b/é", "b/1", "b/2 +", "c")
PREFIXES = ("", "a", "a/", "b/")
NULL = "null"
OWNER, SUSPECT = "owner", "suspect"
"""The two requesters. `rewind --by` undoes the changes of the suspect."""


@dataclass(frozen=True, eq=False)
class Chunk:
    """The data of one upload, copy or append, which later states of the object share."""

    size_bytes: int
    is_appended: bool = False


@dataclass(frozen=True)
class Content:
    """An object as clients read it. Its metadata is unique to the upload or copy that created it."""

    data: bytes = field(repr=False)
    etag: str
    metadata: dict[str, str]
    tags: dict[str, str]
    encryption: str
    part_sizes: tuple[int, ...] = field(default=(), compare=False)
    """Empty for a copy, which may or may not keep the parts of its source."""
    chunks: tuple[Chunk, ...] = field(default=(), compare=False, repr=False)


class Version(NamedTuple):
    """A version of a key. `content` is None for a delete marker."""

    id: str
    content: Content | None


State = dict[str, Content]


class Mark(NamedTuple):
    """A snapshot or time, as `rewind --to` and a history bucket name it, and the state then."""

    to: str
    label: str
    state: State
    change_count: int


class Change(NamedTuple):
    """A request for a key. A write has the bytes that it added, and its object's metadata."""

    key: str
    requester: str
    data: bytes = b""
    metadata: dict[str, str] | None = None


class BucketModel:
    def __init__(self) -> None:
        self.versions: dict[str, list[Version]] = {key: [] for key in KEYS}
        """Each key's versions, oldest first."""
        self.versioning = ""
        self.requester = OWNER
        self.marks: list[Mark] = []
        self.changes: list[Change] = []
        self.seen: list[Content] = []
        self.written: set[Chunk] = set()
        self.transitioned: set[Chunk] = set()

    @property
    def state(self) -> State:
        newest = {key: versions[-1].content for key, versions in self.versions.items() if versions}
        return {key: content for key, content in newest.items() if content is not None}

    @property
    def snapshots(self) -> list[Mark]:
        return [mark for mark in self.marks if mark.to == mark.label]

    def add(self, key: str, content: Content | None, version_id: str | None) -> None:
        """Record a new object or a delete, which replaces the null version unless it has an id."""
        versions = self.versions[key]
        if self.versioning != "Enabled":
            versions[:] = [each for each in versions if each.id != NULL]
        if content is not None or self.versioning:
            versions.append(Version(version_id or NULL, content))
        if content is None:
            self.touch([key])
            return
        self.seen.append(content)
        self.written.update(content.chunks)
        added = content.data[-content.chunks[-1].size_bytes :]
        self.changes.append(Change(key, self.requester, added, content.metadata))

    def touch(self, keys: Iterable[str]) -> None:
        """Record that the present requester may have changed these keys."""
        self.changes += [Change(key, self.requester) for key in keys]

    def accept(self, key: str, content: Content) -> None:
        """Record that the owner has put an object under a key, whoever wrote its data there before."""
        self.changes = [
            each._replace(data=b"")
            if (each.key, each.metadata) == (key, content.metadata)
            else each
            for each in self.changes
        ]

    def add_mark(self, to: str, label: str) -> None:
        self.marks.append(Mark(to, label, self.state, len(self.changes)))

    def requesters_since(self, mark: Mark, key: str) -> set[str]:
        return {each.requester for each in self.changes[mark.change_count :] if each.key == key}

    def keys_with_suspect_data(self, mark: Mark) -> set[str]:
        """Return the keys whose objects have bytes that the suspect wrote to them after `mark`."""
        state = self.state
        return {
            key
            for key, requester, data, metadata in self.changes[mark.change_count :]
            if requester == SUSPECT and data and key in state
            if state[key].metadata == metadata and data in state[key].data
        }
