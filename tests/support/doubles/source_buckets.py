"""Holds the buckets of a mock import source. Tests change them directly, without requests."""

import hashlib
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Any

_START = datetime(2025, 1, 1, tzinfo=UTC)


@dataclass
class MockVersion:
    """An object version, or a delete marker if `data` is None."""

    key: str
    data: bytes | None
    version_id: str
    modified: datetime
    tags: dict[str, str] = field(default_factory=dict)
    retained_until: datetime | None = None
    legal_hold: str = ""
    """The status is ON or OFF, or empty if the version has never had a legal hold."""
    is_public: bool = False
    storage_class: str = "STANDARD"
    headers: dict[str, str] = field(default_factory=dict)

    @property
    def etag(self) -> str:
        return f'"{hashlib.md5(self.data or b"").hexdigest()}"'

    @property
    def is_archived(self) -> bool:
        if 'ongoing-request="false"' in self.headers.get("x-amz-restore", ""):
            return False
        is_in_archive_tier = "x-amz-archive-status" in self.headers
        return is_in_archive_tier or self.storage_class in ("GLACIER", "DEEP_ARCHIVE")


@dataclass
class MockBucket:
    """A bucket whose `versions` are in the order in which they were written."""

    name: str
    is_versioned: bool = False
    is_locked: bool = False
    is_owned: bool = True
    charges_requester: bool = False
    region: str = "us-east-1"
    created: datetime = _START
    tags: dict[str, str] = field(default_factory=dict)
    versions: list[MockVersion] = field(default_factory=list)
    _writes: int = 0

    def put(self, key: str, data: bytes | None, **attributes: Any) -> MockVersion:
        """Write a version, one minute after the previous write."""
        self._writes += 1
        modified = _START + timedelta(minutes=self._writes)
        if self.is_versioned:
            version_id = "v." + hashlib.sha256(b"%d" % self._writes).hexdigest()[:30]
        else:
            version_id = "null"
            self.delete(key)
        self.versions.append(MockVersion(key, data, version_id, modified, **attributes))
        return self.versions[-1]

    def delete(self, key: str) -> None:
        if self.is_versioned:
            self.put(key, None)
        else:
            self.versions = [each for each in self.versions if each.key != key]

    def find_latest(self, key: str) -> MockVersion | None:
        return next((each for each in reversed(self.versions) if each.key == key), None)
