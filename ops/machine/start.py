"""Decides whether `ostraka up` restarts, joins, creates or restores, or converts a store."""

import os
from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from ops.config.errors import ConfigError
from ops.machine.directory import MachineDirectory, MachineSettings
from ops.machine.options import (
    SettingChanges,
    StartOptions,
    apply_changes,
    new_machine_settings,
    reject_identity_change,
    with_address,
)
from placement.runtime.paths import is_regular_file


class StartPlan(NamedTuple):
    """The directory, options and resulting settings for one start of `ostraka up`."""

    directory: MachineDirectory
    options: StartOptions
    known: MachineSettings | None
    """The settings that were stored before this start, or None for a new machine."""
    settings: MachineSettings
    converts_store: bool = False
    """Whether the directory holds a `serve` store that is to be converted."""

    def with_etcd(self, program: str) -> StartPlan:
        return self._replace(settings=msgspec.structs.replace(self.settings, etcd_program=program))


def plan_start(
    directory: MachineDirectory, options: StartOptions, changes: SettingChanges
) -> StartPlan:
    """Combine the directory's contents with the options. Raises ConfigError or ValueError."""
    from ops.machine.conversion import read_store_drives  # slow to import

    if directory.has_left():
        raise ConfigError(
            f"this machine has left its cluster. To use it again, empty {directory.path} and its "
            "drives"
        )
    known = directory.settings()
    if known is not None:
        if options.restore is not None:
            raise ConfigError(
                f"{directory.path} already holds a machine. Move the directory away before using "
                "--restore"
            )
        reject_identity_change(known, changes.machine)
        return StartPlan(
            directory,
            options,
            known,
            apply_changes(with_address(known, changes.machine.address), changes),
        )
    if options.peer:
        raise ConfigError(
            f"--peer is for a machine that changes its address, but {directory.path} holds no machine. A new machine"
            " needs --join TOKEN"
        )
    if options.alone:
        raise ConfigError(
            f"--alone needs a machine that is already set up, but {directory.path} holds no machine"
        )
    if stored := read_store_drives(directory):
        _check_conversion_options(directory, stored, options, changes)
        planned = directory.read_conversion_settings()
        if planned is not None:
            reject_identity_change(planned, changes.machine)
            if changes.machine.address not in (None, planned.address):
                raise ConfigError(
                    "--address cannot be changed while the store's metadata is being copied. Finish that with"
                    f" `ostraka up --dir {directory.path}`, or cancel it with `ostraka admin migrate {directory.path} --cancel`"
                )
        settings = apply_changes(planned or new_machine_settings(stored), changes)
        return StartPlan(directory, options, None, settings, converts_store=True)
    if not changes.drives:
        raise ConfigError("a new machine needs drives: --drive /mnt/d1 --drive /mnt/d2 …")
    if options.join is not None and options.restore is not None:
        raise ConfigError(
            "--restore and --join cannot be combined. Use --restore on the first machine and "
            "--join on the others"
        )
    if options.restore is not None and not is_regular_file(options.restore):
        raise ConfigError(f"--restore {options.restore} is not a file")
    return StartPlan(directory, options, None, apply_changes(new_machine_settings(()), changes))


def _check_conversion_options(
    directory: MachineDirectory,
    stored: Sequence[str],
    options: StartOptions,
    changes: SettingChanges,
) -> None:
    """Raise ConfigError for options that cannot be used when converting a `serve` store."""
    if options.join is not None or options.restore is not None:
        raise ConfigError(
            f"{directory.path} holds a store of `ostraka serve`, which can only become the first "
            "machine of a new cluster. For --join or --restore, choose another --dir"
        )
    if changes.machine.scheme is not None:
        raise ConfigError(
            "the store already has a scheme. Omit --scheme, and run `ostraka admin scheme set` "
            "once the cluster is running"
        )
    given = {os.path.realpath(path) for path in changes.drives or stored}
    left_out = [path for path in stored if os.path.realpath(path) not in given]
    if left_out:
        raise ConfigError(
            f"{directory.path} holds a store with the drive {left_out[0]}. Give all its drives or "
            "none, or choose another --dir. If the drives have moved, start `ostraka serve` with "
            "their new paths first"
        )
