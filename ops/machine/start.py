"""Decides what a start of `ostraka up` does: go on, join, begin a cluster, restore one, or take a store over."""

import os
from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from ops.config.errors import ConfigError
from ops.machine.directory import MachineFolder, MachineSettings
from ops.machine.options import (
    SettingChanges,
    StartOptions,
    apply_changes,
    new_machine,
    reject_identity_change,
    with_address,
)


class Start(NamedTuple):
    """What is there, and what was asked for."""

    folder: MachineFolder
    how: StartOptions
    known: MachineSettings | None
    """As the machine ran before; None: it is new."""
    settings: MachineSettings
    takes_over: bool = False
    """The folder holds a store of `serve`."""

    def with_etcd(self, program: str) -> "Start":
        """The same with that etcd."""
        return self._replace(settings=msgspec.structs.replace(self.settings, etcd_program=program))


def start_of(folder: MachineFolder, how: StartOptions, changes: SettingChanges) -> Start:
    """`said` and `s3`: settings that were named. Raises ConfigError, ValueError."""
    from ops.machine.taking_over import drives_of_store  # other commands need none of it

    if folder.has_left():
        raise ConfigError(
            f"this machine has left its cluster: empty {folder.path} and its drives to use it again"
        )
    known = folder.settings()
    if known is not None:
        if how.restore is not None:
            raise ConfigError(
                f"{folder.path} holds a machine: move it away to restore its cluster in a new one"
            )
        reject_identity_change(known, changes.machine)
        return Start(
            folder, how, known, apply_changes(with_address(known, changes.machine.address), changes)
        )
    if how.peer:
        raise ConfigError(
            f"--peer is for a machine that changes its address, but {folder.path} holds no machine. A new machine"
            " needs --join TOKEN"
        )
    if how.alone:
        raise ConfigError(f"{folder.path} holds no machine that could go on alone")
    if stored := drives_of_store(folder):
        _refuse_for_store(folder, stored, how, changes)
        planned = folder.planned()
        if planned is not None:
            reject_identity_change(planned, changes.machine)
            if changes.machine.address not in (None, planned.address):
                raise ConfigError(
                    "--address cannot be changed while the store's metadata is being copied. Finish that with"
                    f" `ostraka up --dir {folder.path}`, or cancel it with `ostraka admin migrate {folder.path} --cancel`"
                )
        settings = apply_changes(planned or new_machine(stored), changes)
        return Start(folder, how, None, settings, takes_over=True)
    if not changes.drives:
        raise ConfigError("name the machine's drives: --drive /mnt/d1 --drive /mnt/d2 …")
    if how.join is not None and how.restore is not None:
        raise ConfigError(
            "--restore is for the first machine, --join for the others: say one of them"
        )
    if how.restore is not None and not how.restore.is_file():
        raise ConfigError(f"{how.restore} is no file")
    return Start(folder, how, None, apply_changes(new_machine(()), changes))


def _refuse_for_store(
    folder: MachineFolder, stored: Sequence[str], how: StartOptions, changes: SettingChanges
) -> None:
    """Raise ConfigError for what a store that is there rules out."""
    if how.join is not None or how.restore is not None:
        raise ConfigError(
            f"{folder.path} holds a store, which can only begin a cluster of its own: name another folder with"
            " --dir"
        )
    if changes.machine.scheme is not None:
        raise ConfigError(
            "the store has a scheme: `ostraka admin scheme set` changes it, once the cluster runs"
        )
    given = {os.path.realpath(path) for path in changes.drives or stored}
    left_out = [path for path in stored if os.path.realpath(path) not in given]
    if left_out:
        raise ConfigError(
            f"{folder.path} holds a store with the drive {left_out[0]}: name all its drives, or none; or"
            " another folder with --dir. If the drives have moved, start `ostraka serve` with their new paths first"
        )
