"""Explains that DIR and the drives of `serve` disagree, and stores the operator's choice.

`ostraka admin rebuild keep` only records the choice. The next start carries it out.
"""

import json
import logging
import os
import shlex
from collections.abc import Iterable, Mapping
from pathlib import Path

from ops.errors import OperationFailed, convert_errors
from ops.store.directory import StoreDirectoryError, flush_directory, lock_directory, write_durably
from ops.store.file_owner import switch_to_directory_owner
from placement.metastore.sqlite.lineage import (
    ConflictReason,
    MetadataConflict,
    MetadataCopy,
    RecoveryOption,
)
from placement.runtime.paths import is_directory, path_exists
from storage_node.formats.checked_fields import has_valid_checksum, with_checksum
from storage_node.formats.layout import SEGMENTS

CHOICE_NAME = "keep.json"
"""The file in DIR/run that names the metadata copy to keep, until the next successful start."""

log = logging.getLogger("ostraka.metadata")


def record_choice(directory: Path, drive: Path | None) -> None:
    """Save the choice to keep the metadata of `drive`, or DIR if None. Raises OperationFailed."""
    if not is_directory(directory / "run"):
        raise OperationFailed(
            f"{directory} is not a store: give --dir the directory of `ostraka serve`"
        )
    if drive is not None and not is_directory(drive / SEGMENTS):
        raise OperationFailed(
            f"{drive} is not a drive: give --drive the path that `ostraka serve` printed"
        )
    switch_to_directory_owner(directory)
    with convert_errors(StoreDirectoryError, to=OperationFailed):
        lock = lock_directory(directory)
    try:
        fields = with_checksum({"path": os.path.realpath(drive or directory)})
        write_durably(directory / "run" / CHOICE_NAME, json.dumps(fields).encode())
    finally:
        os.close(lock)


def read_choice(directory: Path) -> str | None:
    """Return the real path of the drive or DIR that an operator chose to keep, or None."""
    file = directory / "run" / CHOICE_NAME
    try:
        fields = json.loads(file.read_bytes())
        if isinstance(fields, dict) and has_valid_checksum(fields):
            return str(fields["path"])
        log.warning("%s is damaged and is ignored", file)
    except FileNotFoundError:
        return None
    except (OSError, ValueError) as error:
        log.warning("%s cannot be read and is ignored: %s", file, error)
    return None


def remove_choice(directory: Path) -> None:
    """Delete the operator's choice of metadata copy, so that it applies once. Raises OSError."""
    file = directory / "run" / CHOICE_NAME
    if path_exists(file):
        file.unlink()
        flush_directory(file.parent)


def format_keep_command(directory: Path, drive: str | None = None) -> str:
    """Return the command line that keeps the state of `drive`, or of DIR if that is None."""
    argv = ["ostraka", "admin", "rebuild", "keep", "--dir", str(directory)]
    return shlex.join(argv if drive is None else [*argv, "--drive", drive])


def describe_outvoted_drive(directory: Path) -> str:
    """Return the error and remedy for a drive whose metadata has diverged from the majority's."""
    return (
        "it holds changes that the rest of the store does not, so it comes from a clone or was "
        "left out of a restore. Put the store's own drive back. To use this drive and discard "
        f"those changes, stop the store, run `{format_keep_command(directory)}`, and start it again"
    )


def describe_divergence(
    dispute: MetadataConflict, paths: Mapping[MetadataCopy, str], directory: Path
) -> str:
    """Return a message that lists the diverged metadata copies and the command to keep each."""

    def names(copies: Iterable[MetadataCopy]) -> str:
        return ", ".join(sorted(paths[copy] for copy in copies))

    def offer(option: RecoveryOption) -> str:
        command = format_keep_command(
            directory, paths[option.keep] if option.keep.is_drive else None
        )
        if dispute.reason is ConflictReason.FORKED:
            goal = (
                f"To continue from the state of {names(option.holders)} and discard the other "
                "changes"
            )
        elif option.keep in dispute.rolled_back:
            goal = "To go back to the state of the older drives and discard all later changes"
        else:
            goal = (
                f"To keep the newer state of {names(option.holders)}, in which objects written "
                "since the snapshot may be unreadable"
            )
        return f"{goal}, run `{command}`."

    if dispute.reason is ConflictReason.FORKED:
        cause = (
            "DIR and the drives come from different copies of this store that were each started, "
            "and no copy has a clear majority"
        )
    else:
        cause = (
            f"some drives are older than the rest of the store, as after restoring a snapshot"
            f" ({names(dispute.rolled_back)}), and too few drives are up to date"
        )
    offers = " ".join(offer(option) for option in dispute.options)
    return (
        f"{cause}. Nothing was changed. If you still have the directories that belong together, "
        f"put them back. {offers} Then start again"
    )
