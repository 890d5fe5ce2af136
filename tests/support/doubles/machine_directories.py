"""Builds the directories of `ostraka up` machines."""

from pathlib import Path

from ops.machine.directory import MachineDirectory, MachineSettings
from ops.machine.set_up import create_cluster
from tests.support.local_cluster import free_ports


def first_machine(path: Path) -> tuple[MachineDirectory, MachineSettings]:
    (path / "drive").mkdir(parents=True)
    settings = MachineSettings(
        name="m1",
        address="127.0.0.1",
        bind="127.0.0.1",
        drives=[str(path / "drive")],
        cluster_port=free_ports(1)[0] - 1,
        machines=3,
    )
    folder = MachineDirectory(path / "state")
    folder.create()
    create_cluster(folder, settings, None)
    return folder, settings
