"""Makes the store of `ostraka serve DIR` the first machine of a cluster, in the same folder.

DIR/machine.moving.json names the machine that it shall be. Then the metadata is copied into this machine's own
etcd, which nobody else knows yet, and DIR's marker says that it has moved. Last the plan becomes
DIR/machine.json, with which the machine exists. Each step is found done when `up` is run again, and until the
marker says that all is copied the plan can be dropped. So there is one owner of the drives at any time.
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
    """Of the store of `serve` in that folder which no cluster has; none: there is no such store. Raises
    ConfigError."""
    if not any((folder.path / stage.value).exists() for stage in MigrationStage):
        return []
    store = _opened(folder)
    os.close(store.lock)
    if store.stage is not MigrationStage.SERVED and folder.planned() is None:
        raise ConfigError(
            f"the store in {folder.path} moves, or has moved, to a cluster with an etcd of its own:"
            f" `ostraka admin migrate {folder.path}` goes on with that"
        )
    return [drive.path for drive in store.drives]


def take_over_store(
    folder: MachineFolder, settings: MachineSettings, say: Callable[[str], None]
) -> MachineSettings:
    """Its drives, buckets, users and keys are the cluster's from then on. Raises ConfigError, Refused."""
    planned = folder.planned()
    if planned is None:
        _refuse_without_room(folder, write_limit_bytes(settings.etcd_quota))
        settings = msgspec.structs.replace(settings, address=settings.address or own_address())
        begin_cluster(folder, settings)
    folder.plan(settings)
    say(f"copying the metadata of the store in {folder.path}; if this is cut off, run it again")

    def copy() -> None:
        place = FailureDomains(settings.name, settings.zone)
        asyncio.run(migrate(folder.path, folder.cluster_settings(), place, say))

    work_with_etcd(etcd_command(folder, settings, folder.state()), copy)
    folder.carry_out()
    say("all is copied and compared: the store is the first machine of a cluster now")
    return settings


def keep_store(folder: MachineFolder) -> None:
    """Drop the plan: `serve` runs again as before. Raises Refused."""
    locks: list[int] = []
    try:
        locks.append(folder.lock())
        store = _opened(folder)
        locks.append(store.lock)
        if store.stage is MigrationStage.MOVED:
            raise Refused(
                f"all is copied, and there is no way back: go on with `ostraka up --dir {folder.path}`"
            )
        folder.drop_etcd_data()  # a copy, from which nobody was served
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
            f"the metadata is {size_bytes / 1e9:.1f} GB: etcd holds {limit_bytes / 1e9:.1f} GB (--etcd-quota), and"
            f" {free_bytes / 1e9:.1f} GB are free in {folder.path}"
        )
