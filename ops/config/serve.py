"""The validated configuration of `ostraka serve`."""

import os
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from pathlib import Path

from ops.config.errors import ConfigError
from ops.config.gateway import GatewayConfig, check_base_url, check_ports
from ops.config.initial_buckets import InitialBucket
from ops.config.mistyped_paths import expand_ranges
from ops.config.sign_in_settings import SignInSettings
from ops.errors import convert_errors
from placement.schemes import Scheme, default_scheme

DRIVES_DEFAULT = 6
DRIVES_MAX = 64


@dataclass(frozen=True, slots=True)
class DriveSetting:
    """One drive of a `serve` store.

    `may_adopt` is set for a directory that `--drives N` created, which is initialized again if it
    is found empty. A mount given by `--drive` never is. `is_gone` means that an operator declared
    the drive permanently lost. `by_command` means that it was added while the store ran, so
    `--drive` need not name it. `slot` is its index in the store's list, or -1 before it has one.
    """

    path: str
    may_adopt: bool
    is_gone: bool = False
    by_command: bool = False
    slot: int = field(default=-1, compare=False)


def assign_slots(drives: Iterable[DriveSetting]) -> tuple[DriveSetting, ...]:
    """Return the drives with consecutive slots, starting at 0."""
    return tuple(replace(drive, slot=slot) for slot, drive in enumerate(drives))


@dataclass(frozen=True, slots=True, kw_only=True)
class ServeConfig:
    """The validated options of `ostraka serve`. The constructor raises ConfigError."""

    directory: Path
    gateway: GatewayConfig
    drives: tuple[DriveSetting, ...] = ()
    """The drives named by options. If empty, a store keeps its drives, or gets six if new."""
    scheme: Scheme | None = None
    less_redundancy: bool = False
    console_port: int | None = None
    public_endpoint: str = ""
    sign_in: SignInSettings | None = None
    key_on_drives: bool = False
    minio_compatibility: bool = False
    initial_buckets: tuple[InitialBucket, ...] = ()
    is_dual_stack: bool = False
    """Whether ports on all IPv4 addresses also accept IPv6."""
    has_small_reserve: bool = False
    """Whether drives keep only a few MiB free, as a container's tmpfs may be very small."""
    is_sandbox: bool = False
    """Whether the store has test controls. Only `ostraka sandbox` sets this."""
    cluster_key: bytes | None = field(default=None, repr=False)
    """The key from `--cluster-key-file`. If None, the key in DIR is used or generated."""

    def __post_init__(self) -> None:
        if len(self.drives) > DRIVES_MAX:
            raise ConfigError(
                f"a store can have at most {DRIVES_MAX} drives, not {len(self.drives)}"
            )
        # Links are resolved later, with a timeout: a drive may hang.
        paths = [drive.path for drive in self.drives]
        if len(set(paths)) != len(paths):
            raise ConfigError("two --drive options name the same directory")
        if self.console_port is not None:
            check_ports(self.gateway.ports | {"--console-port": self.console_port})
        elif self.sign_in is not None:
            raise ConfigError("--sign-in needs the web console. Enable it with --console-port")
        check_base_url("--public-endpoint", self.public_endpoint)


def choose_scheme(requested: Scheme | None, drives: int) -> Scheme:
    """Return the requested scheme if it fits this many drives, or the default without one."""
    if requested is None:
        return default_scheme(drives)
    if requested.width > drives:
        raise ConfigError(
            f"scheme {requested} needs {requested.width} drives, but there are only {drives}"
        )
    return requested


def drive_settings(
    directory: Path, count: int | None, paths: tuple[str, ...]
) -> tuple[DriveSetting, ...]:
    """Return the drives from `--drives N` or `--drive PATH`, or none if neither is given."""
    if paths and count is not None:
        raise ConfigError("give either --drives N or --drive PATH, not both")
    if any(not path or "\0" in path for path in paths):
        raise ConfigError("--drive must name a directory")
    if paths:
        with convert_errors(ValueError, to=ConfigError, about="--drive"):
            named = [one for path in paths for one in expand_ranges(path, DRIVES_MAX)]
        return tuple(DriveSetting(os.path.abspath(path), may_adopt=False) for path in named)
    if count is None:
        return ()
    if not 1 <= count <= DRIVES_MAX:
        raise ConfigError(f"--drives must be between 1 and {DRIVES_MAX}, not {count}")
    return default_drives(directory, count)


def default_drives(directory: Path, count: int) -> tuple[DriveSetting, ...]:
    """Return the drives DIR/drive1 to DIR/driveN, which are initialized again if empty."""
    return tuple(
        DriveSetting(str(directory / f"drive{number}"), may_adopt=True)
        for number in range(1, count + 1)
    )
