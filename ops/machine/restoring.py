"""Recovers a cluster of `ostraka up` that lost its metadata: from a backup, the drives or the last
etcd member.
"""

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Final

import msgspec

from ops.config.errors import ConfigError
from ops.errors import Refused
from ops.machine.commands import etcd_command
from ops.machine.directory import MachineFolder, MachineSettings
from ops.machine.etcd.program import work_with_etcd
from ops.machine.peers import demand_gone
from ops.machine.set_up import begin_cluster, cut_off, own_address
from ops.processes.node.drives import cluster_of
from ops.rebuild.backup_file import CREDENTIALS_NAME, KEY_NAME, BackupFile
from ops.rebuild.from_backup import restore_cluster
from ops.rebuild.restore import DELETION_HELD_MESSAGE
from ops.store.cluster_settings import open_cluster_store
from ops.store.directory import write_durably
from ops.store.metadata_age import hold_deletion
from placement.membership.records import MACHINES
from placement.metastore.interface import DeleteRange, Txn, prefix_end
from placement.rpc.handshake import KEY_SIZE_BYTES
from placement.runtime.clock import SystemClock, SystemRandomness

_ANSWER_SECONDS: Final = 60.0
_ADVICE: Final = (
    "run `ostraka up` here without --alone to rejoin the cluster. To continue without the other "
    "machines, stop `ostraka up` on them first"
)
_RESTORE_ADVICE: Final = (
    "run `ostraka invite` there to let this machine rejoin. To restore without the other "
    "machines, stop `ostraka up` on them first"
)
Say = Callable[[str], None]


def restore_machine(
    folder: MachineFolder, settings: MachineSettings, file: Path, say: Say
) -> MachineSettings:
    """Set this machine up as the first machine of the cluster that its drives belong to.

    `file` is a backup, or only the cluster key. Raises ConfigError or Refused.
    """
    cluster_id = asyncio.run(cluster_of(settings.drives))
    if not cluster_id:
        raise ConfigError("none of the drives belongs to a cluster, so there is nothing to restore")
    settings = msgspec.structs.replace(settings, address=settings.address or own_address())
    if file.stat().st_size == KEY_SIZE_BYTES:
        write_durably(folder.cluster_key, file.read_bytes())
        begin_cluster(folder, settings)
        say("next, let the other machines join, and rebuild the metadata from all drives:")
        say(f"  ostraka admin rebuild cluster --drive {settings.drives[0]} --drives NUMBER")
    else:
        backup = BackupFile(file)
        try:
            _restore_backup(folder, settings, backup, cluster_id, say)
        finally:
            backup.close()
    folder.write_settings(settings)
    say(DELETION_HELD_MESSAGE)
    return settings


def _restore_backup(
    folder: MachineFolder,
    settings: MachineSettings,
    backup: BackupFile,
    cluster_id: bytes,
    say: Say,
) -> None:
    if backup.manifest.cluster_id != cluster_id.hex():
        raise ConfigError(
            "the backup and the drives belong to different clusters. Check --restore and --drive"
        )
    demand_gone(backup.manifest.machines, _RESTORE_ADVICE)
    write_durably(folder.cluster_key, backup.read(KEY_NAME))
    if CREDENTIALS_NAME in backup.names():
        write_durably(folder.credentials, backup.read(CREDENTIALS_NAME))
    begin_cluster(folder, settings)

    def put() -> None:
        written = asyncio.run(restore_cluster(backup, folder.cluster_settings()))
        say(f"restored {written:,} metadata keys")

    work_with_etcd(etcd_command(folder, settings, folder.state()), put)


def go_on_alone(folder: MachineFolder, settings: MachineSettings, say: Say) -> None:
    """Make this machine's etcd member the only member, and lock the other machines out.

    An interrupted run can be repeated. Raises Refused.
    """
    state = folder.state()
    if state.etcd is None or not folder.has_etcd_data():
        raise Refused(
            "this machine has no copy of the metadata. Use --alone on a machine that has an etcd "
            "member"
        )
    if not state.goes_on_alone:
        if folder.endpoints.read_text().split() == [settings.etcd_url()]:
            say("this machine already has the only copy of the metadata")
            return
        demand_gone(state.others, _ADVICE)
        state = msgspec.structs.replace(state, goes_on_alone=True)
        folder.write_state(state)
    # etcd keeps its IDs. An old member that could connect would exit, and its machine would rejoin.
    cut_off(folder, settings)
    command = [*etcd_command(folder, settings, state), "--force-new-cluster"]
    work_with_etcd(command, lambda: asyncio.run(_begin_anew(folder)))
    folder.write_state(msgspec.structs.replace(state, goes_on_alone=False, others={}))
    say(
        "this machine now has the only copy of the metadata. Other machines can join with a token "
        "from `ostraka invite` and an empty --dir"
    )
    say(DELETION_HELD_MESSAGE)


async def _begin_anew(folder: MachineFolder) -> None:
    """Delete the machine records, and suspend deletion of shards: the lost members may have had
    newer metadata.
    """
    try:
        async with asyncio.timeout(_ANSWER_SECONDS):
            metastore = await open_cluster_store(
                folder.cluster_settings(), SystemClock(), SystemRandomness()
            )
            try:
                await metastore.txn(Txn((), (DeleteRange(MACHINES, prefix_end(MACHINES)),)))
                await hold_deletion(metastore)
            finally:
                await metastore.close()
    except TimeoutError:
        raise Refused(
            f"etcd does not respond. Its data in {folder.etcd_data} may be damaged"
        ) from None
