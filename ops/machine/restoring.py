"""Recovers an `up` cluster's lost metadata from a backup, the drives or the last etcd member."""

import asyncio
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Final

import msgspec

from ops.config.errors import ConfigError
from ops.errors import OperationFailed
from ops.machine.commands import etcd_command
from ops.machine.directory import MachineDirectory, MachineSettings, StoredDatabase
from ops.machine.etcd.program import run_with_temporary_etcd
from ops.machine.peers import require_stopped
from ops.machine.set_up import bootstrap_etcd, detect_own_address, replace_ca
from ops.processes.node.drives import read_cluster_id
from ops.rebuild.backup_file import CREDENTIALS_NAME, KEY_NAME, BackupFile
from ops.rebuild.from_backup import restore_cluster
from ops.rebuild.restore import DELETION_HELD_MESSAGE
from ops.store.cluster_settings import open_cluster_store
from ops.store.database_records import open_database
from ops.store.directory import write_durably
from ops.store.key_file import read_cluster_key
from ops.store.metadata_age import hold_deletion
from placement.errors import MetastoreUnavailable
from placement.membership.location import MovePhase, read_location
from placement.membership.records import MACHINES
from placement.membership.rotation import CA_ROTATION
from placement.metastore.etcd import AlarmKind, EtcdMetastore
from placement.metastore.interface import DeleteRange, Txn, prefix_end
from placement.metastore.postgres.ownership import DatabaseInUse, require_no_other_writer
from placement.runtime.clock import SystemClock, SystemRandomness
from placement.runtime.user_files import UserFileError

_ETCD_TIMEOUT_SECONDS: Final = 60.0
_STOP_OTHER_MACHINES_ADVICE: Final = (
    "to rejoin the cluster, run `ostraka up` without --alone. To continue without the other "
    "machines, stop `ostraka up` on them first"
)
_RESTORE_ADVICE: Final = (
    "to rejoin the cluster, run `ostraka invite` there. To restore without the other "
    "machines, stop `ostraka up` on them first"
)
Report = Callable[[str], None]


def restore_machine(
    directory: MachineDirectory, settings: MachineSettings, file: Path, report: Report
) -> MachineSettings:
    """Set this machine up as the first machine of the cluster that its drives belong to.

    `file` is a backup, or only the cluster key. Raises ConfigError or OperationFailed.
    """
    cluster_id = asyncio.run(read_cluster_id(settings.drives))
    if not cluster_id:
        raise ConfigError("none of the drives belongs to a cluster, so there is nothing to restore")
    settings = msgspec.structs.replace(settings, address=settings.address or detect_own_address())
    if settings.database is not None:
        asyncio.run(_require_unused_database(directory, settings.database, report))
    try:
        cluster_key = read_cluster_key(file)
    except UserFileError:
        cluster_key = b""  # the file is opened as a backup, which reports any error
    if cluster_key:
        write_durably(directory.cluster_key, cluster_key)
        bootstrap_etcd(directory, settings)
    else:
        with closing(BackupFile(file)) as backup:
            _restore_backup(directory, settings, backup, cluster_id, report)
    directory.write_settings(settings)
    rebuild = f"  ostraka admin rebuild cluster --drive {settings.drives[0]} --drives NUMBER"
    if settings.database is not None:
        report("if PostgreSQL still has the records, only let the other machines join")
        report(
            "if the database is empty, start this command first, and let them join while it runs:"
        )
        report(rebuild)
        return settings
    if cluster_key:
        report("next, let the other machines join, and rebuild the metadata from all drives:")
        report(rebuild)
    report(DELETION_HELD_MESSAGE)
    return settings


async def _require_unused_database(
    directory: MachineDirectory, stored: StoredDatabase, report: Report
) -> None:
    """Raise OperationFailed if a running cluster is writing to the database."""
    from placement.metastore.postgres.loading import holds_records  # asyncpg is optional

    if stored.ca:
        write_durably(directory.database_ca, stored.ca.encode())
    database = open_database(directory.resolve_database_address(stored))
    try:
        if await holds_records(database):
            report("checking that no running cluster uses the database")
            await require_no_other_writer(database, SystemClock(), etcd_already_uses_database=False)
    except DatabaseInUse as error:
        raise OperationFailed(str(error)) from error
    except MetastoreUnavailable as error:
        report(f"the keeper will check the database as soon as it can be used: {error}")
    finally:
        database.close()


def _restore_backup(
    directory: MachineDirectory,
    settings: MachineSettings,
    backup: BackupFile,
    cluster_id: bytes,
    report: Report,
) -> None:
    if backup.manifest.cluster_id != cluster_id.hex():
        raise ConfigError(
            "the backup and the drives belong to different clusters. Check --restore and --drive"
        )
    require_stopped(backup.manifest.machines, _RESTORE_ADVICE)
    write_durably(directory.cluster_key, backup.read(KEY_NAME))
    if CREDENTIALS_NAME in backup.names():
        write_durably(directory.credentials, backup.read(CREDENTIALS_NAME))
    bootstrap_etcd(directory, settings)
    if settings.database is not None:
        return  # the database may have newer records, and the backup's may not fit into etcd

    def put() -> None:
        written = asyncio.run(restore_cluster(backup, directory.cluster_settings()))
        report(f"restored {written:,} metadata keys")

    run_with_temporary_etcd(etcd_command(directory, settings, directory.state()), put)


def force_single_member_cluster(
    directory: MachineDirectory, settings: MachineSettings, report: Report
) -> None:
    """Make the local etcd member the only one, and lock other machines out. Safe to repeat."""
    state = directory.state()
    if state.etcd is None or not directory.has_etcd_data():
        raise OperationFailed(
            "this machine has no copy of the metadata. Use --alone on a machine that has an etcd "
            "member"
        )
    if not state.goes_on_alone:
        if directory.endpoints.read_text().split() == [settings.etcd_url()]:
            report("this machine already has the only copy of the metadata")
            return
        require_stopped(state.others, _STOP_OTHER_MACHINES_ADVICE)
        state = msgspec.structs.replace(state, goes_on_alone=True)
        directory.write_state(state)
    # etcd keeps its IDs. An old member that could connect would exit, and its machine would rejoin.
    replace_ca(directory, settings)
    command = [*etcd_command(directory, settings, state), "--force-new-cluster"]
    had_records: list[bool] = []
    run_with_temporary_etcd(
        command, lambda: had_records.append(asyncio.run(_reset_machine_records(directory, report)))
    )
    directory.write_state(msgspec.structs.replace(state, goes_on_alone=False, others={}))
    report(
        "this machine now has the only copy of the metadata. Other machines can join with a token "
        "from `ostraka invite` and an empty --dir"
    )
    if any(had_records):
        report(DELETION_HELD_MESSAGE)


async def _reset_machine_records(directory: MachineDirectory, report: Report) -> bool:
    """Delete the machine records, and return whether etcd also holds the object metadata.

    If it does, suspend shard deletion, because that metadata may be stale.
    """
    try:
        async with asyncio.timeout(_ETCD_TIMEOUT_SECONDS):
            metastore = await open_cluster_store(
                directory.cluster_settings(), SystemClock(), SystemRandomness()
            )
            try:
                await _clear_corruption_alarms(metastore, report)
                await metastore.txn(Txn((), (DeleteRange(MACHINES, prefix_end(MACHINES)),)))
                # The other machines may have the CA of an unfinished rotation.
                await metastore.txn(Txn((), (DeleteRange(CA_ROTATION),)))
                if (await read_location(metastore)).phase is MovePhase.MOVED:
                    return False
                await hold_deletion(metastore)
                return True
            finally:
                await metastore.close()
    except TimeoutError:
        raise OperationFailed(
            f"etcd does not respond. Its data in {directory.etcd_data} may be damaged"
        ) from None


async def _clear_corruption_alarms(etcd: EtcdMetastore, report: Report) -> None:
    """Permit writes again, now that the operator has chosen between members that differed."""
    alarms = [one for one in await etcd.maintenance.alarms() if one.kind is AlarmKind.CORRUPT]
    if alarms:
        report(
            "warning: etcd's members held different data, and this copy cannot be verified. Keep"
            " the other machines' etcd directories until you have checked your objects"
        )
    for alarm in alarms:
        await etcd.maintenance.disarm(alarm)
