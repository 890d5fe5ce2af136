"""Installs tools into a cache outside the repository, each version in a directory of its own."""

import fcntl
import hashlib
import os
import shutil
import subprocess
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "ostraka-tools"
BIN = CACHE / "bin"
"""This directory has links to the installed programs."""
PUBLIC_CACHE = Path("/var/cache/ostraka-tools") if os.geteuid() == 0 else CACHE
"""Root runs some programs as the user `nobody`, who cannot enter root's home directory."""
COMMAND_SECONDS_MAX = 1800


class InstallFailed(Exception):
    """A tool could not be installed. The message says why."""


@dataclass(frozen=True)
class Tool:
    """Programs or files that are installed together."""

    name: str
    version: str
    """Any text that changes when the tool must be installed again."""
    build: Callable[[Path], None]
    """Installs the tool into an empty directory."""
    programs: tuple[str, ...] = ()
    """The paths, relative to that directory, that get a link in `BIN`."""
    cache: Path = CACHE

    @property
    def folder(self) -> Path:
        return self.cache / f"{self.name}-{hashlib.sha256(self.version.encode()).hexdigest()[:12]}"

    def is_installed(self) -> bool:
        return (self.folder / "complete").exists()

    def install(self) -> Path:
        """Install the tool unless that has been done, and return its directory.

        Several processes may call this at once. Raises InstallFailed.
        """
        try:
            self.cache.mkdir(parents=True, exist_ok=True)
            with (self.cache / f"{self.name}.lock").open("w") as lock:
                fcntl.flock(lock, fcntl.LOCK_EX)
                if not self.is_installed():
                    shutil.rmtree(self.folder, ignore_errors=True)
                    self.folder.mkdir()
                    self.build(self.folder)
                    (self.folder / "complete").touch()
                for program in self.programs:
                    _link(self.folder / program)
        except OSError as error:
            raise InstallFailed(str(error)) from error
        return self.folder


def _link(program: Path) -> None:
    """Link a program into `BIN` atomically, because running tests may be using the old link."""
    BIN.mkdir(parents=True, exist_ok=True)
    new = BIN / f".{program.name}"
    new.unlink(missing_ok=True)
    program.stat()  # raises if the build did not produce the program
    new.symlink_to(program)
    new.replace(BIN / program.name)


def run(*command: str | Path, cwd: Path | None = None) -> str:
    """Run a command and return its output. Raises InstallFailed with the end of the output."""
    try:
        result = subprocess.run(
            command,
            cwd=cwd,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=COMMAND_SECONDS_MAX,
            umask=0o022,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise InstallFailed(str(error)) from error
    if result.returncode != 0:
        output = "\n".join((result.stdout + result.stderr).strip().splitlines()[-15:])
        raise InstallFailed(f"`{' '.join(map(str, command))}` failed:\n{output}")
    return result.stdout
