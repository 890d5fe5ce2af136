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
from ops.errors import Refused
from ops.machine.commands import etcd_command
from ops.machine.directory import MachineFolder, MachineSettings
from ops.machine.etcd.program import work_with_etcd
from ops.machine.set_up import begin_cluster, own_address
from ops.rebuild.migration import FailureDomains, migrate
from ops.store.directory import (
    MigrationStage,
    StoreDirectory,
    StoreDirectoryError,
    open_for_migration,
)
from placement.metastore.etcd import write_limit_bytes


def drives_of_store(folder: MachineFolder) -> list[str]:
    """Return the drives of the `serve` store in the directory, or an empty list if there is no
    store.

    Raises ConfigError if the store is migrating to an external etcd.
    """
    if not any((folder.path / stage.value).exists() for stage in MigrationStage):
        return []
    store = _opened(folder)
    os.close(store.lock)
    if store.stage is not MigrationStage.SERVED and folder.planned() is None:
        raise ConfigError(
            f"the store in {folder.path} is moving, or has moved, to a cluster with an external "
            f"etcd. Continue with `ostraka admin migrate {folder.path}`"
        )
    return [drive.path for drive in store.drives]


def take_over_store(
    folder: MachineFolder, settings: MachineSettings, say: Callable[[str], None]
) -> MachineSettings:
    """Convert the store into a cluster's first machine, keeping its drives, buckets, users and
    keys.

    Raises ConfigError or Refused.
    """
    planned = folder.planned()
    if planned is None:
        _refuse_without_room(folder, write_limit_bytes(settings.etcd_quota))
        settings = msgspec.structs.replace(settings, address=settings.address or own_address())
        begin_cluster(folder, settings)
    folder.plan(settings)
    say(
        f"copying the metadata of the store in {folder.path}. If this is interrupted, run the "
        "command again"
    )

    def copy() -> None:
        place = FailureDomains(settings.name, settings.zone)
        asyncio.run(migrate(folder.path, folder.cluster_settings(), place, say))

    work_with_etcd(etcd_command(folder, settings, folder.state()), copy)
    folder.carry_out()
    say("the metadata is copied and verified. The store is now the first machine of a cluster")
    return settings


def keep_store(folder: MachineFolder) -> None:
    """Cancel an unfinished conversion, so that `serve` can run the store again. Raises Refused."""
    locks: list[int] = []
    try:
        locks.append(folder.lock())
        store = _opened(folder)
        locks.append(store.lock)
        if store.stage is MigrationStage.MOVED:
            raise Refused(
                "the metadata is completely copied, so the conversion cannot be cancelled. "
                f"Continue with `ostraka up --dir {folder.path}`"
            )
        folder.drop_etcd_data()  # only a copy, which never served clients
        store.set_stage(MigrationStage.SERVED)
        folder.drop_plan()
    except (ConfigError, OSError) as error:
        raise Refused(str(error)) from error
    finally:
        for lock in locks:
            os.close(lock)


def _opened(folder: MachineFolder) -> StoreDirectory:
    try:
        return open_for_migration(folder.path)
    except StoreDirectoryError as error:
        raise ConfigError(str(error)) from error


def _refuse_without_room(folder: MachineFolder, limit_bytes: int) -> None:
    size_bytes = (folder.path / "metadata" / "metadata.sqlite").stat().st_size
    free_bytes = shutil.disk_usage(folder.path).free
    if size_bytes > min(limit_bytes, free_bytes):
        raise ConfigError(
            f"there is no room to copy {size_bytes / 1e9:.1f} GB of metadata: etcd can hold "
            f"{limit_bytes / 1e9:.1f} GB (--etcd-quota), and {free_bytes / 1e9:.1f} GB are free "
            f"in {folder.path}"
        )
