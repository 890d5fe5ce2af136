"""Converts the store of `ostraka serve DIR` into the first machine of a cluster, in the same
directory.

The planned settings are written to DIR/machine.moving.json. Then the metadata is copied into a new
local etcd, and DIR's marker records that it has moved. Finally the plan is renamed to
DIR/machine.json. Every step can be repeated, and the conversion can be cancelled until the marker
is written. So the drives have exactly one owner at any time.
"""

import asyncio
import os
import shutil
from collections.abc import Callable

import msgspec

from ops.config.errors import ConfigError
from ops.errors import OperationFailed, convert_errors
from ops.machine.commands import etcd_command
from ops.machine.directory import MachineDirectory, MachineSettings
from ops.machine.etcd.program import run_with_temporary_etcd
from ops.machine.set_up import bootstrap_etcd, detect_own_address
from ops.rebuild.migration import FailureDomains, migrate
from ops.store.directory import (
    MigrationStage,
    StoreDirectory,
    StoreDirectoryError,
    open_for_migration,
)
from ops.text.units import size_text
from placement.metastore.etcd import write_limit_bytes
from placement.runtime.paths import path_exists


def read_store_drives(directory: MachineDirectory) -> list[str]:
    """Return the drives of the `serve` store in the directory, or an empty list if there is no
    store.

    Raises ConfigError if the store is migrating to an external etcd.
    """
    if not any(path_exists(directory.path / stage.value) for stage in MigrationStage):
        return []
    store = _open_store(directory)
    os.close(store.lock)
    if store.stage is not MigrationStage.SERVED and directory.read_conversion_settings() is None:
        raise ConfigError(
            f"the store in {directory.path} is moving, or has moved, to a cluster with an external "
            f"etcd. Continue with `ostraka admin migrate {directory.path}`"
        )
    return [drive.path for drive in store.drives]


def convert_store(
    directory: MachineDirectory, settings: MachineSettings, report: Callable[[str], None]
) -> MachineSettings:
    """Make the store a cluster's first machine, keeping its drives, buckets, users and keys."""
    planned = directory.read_conversion_settings()
    if planned is None:
        _require_space(directory, write_limit_bytes(settings.etcd_quota))
        settings = msgspec.structs.replace(
            settings, address=settings.address or detect_own_address()
        )
        bootstrap_etcd(directory, settings)
    directory.plan_conversion(settings)
    report(
        f"copying the metadata of the store in {directory.path}. If this is interrupted, run the "
        "command again"
    )

    def copy() -> None:
        place = FailureDomains(settings.name, settings.zone)
        asyncio.run(migrate(directory.path, directory.cluster_settings(), place, report))

    run_with_temporary_etcd(etcd_command(directory, settings, directory.state()), copy)
    directory.activate_cluster_settings()
    report("the metadata is copied and verified. The store is now the first machine of a cluster")
    return settings


def cancel_store_conversion(directory: MachineDirectory) -> None:
    """Cancel an unfinished conversion, so that `serve` can run the store again."""
    locks: list[int] = []
    try:
        locks.append(directory.lock())
        store = _open_store(directory)
        locks.append(store.lock)
        if store.stage is MigrationStage.MOVED:
            raise OperationFailed(
                "the metadata is completely copied, so the conversion cannot be cancelled. "
                f"Continue with `ostraka up --dir {directory.path}`"
            )
        directory.delete_etcd_data()  # only a copy, which never served clients
        store.set_stage(MigrationStage.SERVED)
        directory.cancel_conversion()
    except (ConfigError, OSError) as error:
        raise OperationFailed(str(error)) from error
    finally:
        for lock in locks:
            os.close(lock)


def _open_store(directory: MachineDirectory) -> StoreDirectory:
    with convert_errors(StoreDirectoryError, to=ConfigError):
        return open_for_migration(directory.path)


def _require_space(directory: MachineDirectory, limit_bytes: int) -> None:
    size_bytes = (directory.path / "metadata" / "metadata.sqlite").stat().st_size
    free_bytes = shutil.disk_usage(directory.path).free
    if size_bytes > min(limit_bytes, free_bytes):
        raise ConfigError(
            f"there is no room to copy {size_text(size_bytes)} of metadata: etcd can hold "
            f"{size_text(limit_bytes)} (--etcd-quota), and {size_text(free_bytes)} are free "
            f"in {directory.path}"
        )
