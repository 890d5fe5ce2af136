"""Remembers which bucket settings an import wrote, so that it never replaces anyone else's.

This is the only local state of an import. Without it, settings that differ are reported and kept.
"""

import contextlib
import os
from pathlib import Path

import msgspec


class SettingDigests(msgspec.Struct, frozen=True):
    """Hashes of one setting's last imported and in-flight values, to detect edits by others."""

    written: str = ""
    pending: str | None = None


class WrittenSettings:
    """The settings that imports have written to one bucket, in one file."""

    def __init__(self, file: Path) -> None:
        self.error = ""
        """Why the file could not be written, or ""."""
        self._file = file
        self._settings: dict[str, SettingDigests] = {}
        # If the file cannot be read, nothing is replaced.
        with contextlib.suppress(OSError, msgspec.DecodeError, UnicodeDecodeError):
            self._settings = msgspec.json.decode(file.read_bytes(), type=dict[str, SettingDigests])

    def get(self, name: str) -> SettingDigests:
        return self._settings.get(name, SettingDigests())

    def set(self, name: str, value: SettingDigests) -> None:
        if value == self.get(name):
            return
        self._settings[name] = value
        temporary = self._file.with_suffix(f".{os.getpid()}")
        try:
            self._file.parent.mkdir(parents=True, exist_ok=True)
            temporary.write_bytes(msgspec.json.encode(self._settings))
            temporary.replace(self._file)
        except OSError as error:
            self.error = error.strerror or str(error)
