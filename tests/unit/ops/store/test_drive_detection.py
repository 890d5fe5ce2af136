"""Detection of SSDs and hard disks, on a copy of the layout of sysfs."""

import os
from pathlib import Path

from ops.store.drive_detection import detect_drive_class


def test_classes_are_detected_through_partitions_and_stacked_devices(tmp_path: Path) -> None:
    devices = {  # The `rotational` of stacked devices is wrong on purpose.
        "sda": ("1", ()),
        "nvme0n1": ("0", ()),
        "nvme0n1/nvme0n1p1": (None, ()),
        "md0": ("1", ("nvme0n1/nvme0n1p1",)),
        "dm-0": ("1", ("md0",)),
        "dm-1": ("0", ("md0", "sda")),
    }
    for folder in ("dev/block", "class/block"):
        (tmp_path / folder).mkdir(parents=True)
    for minor, (name, (rotational, lower)) in enumerate(devices.items()):
        device = tmp_path / "devices" / name
        for folder in ("queue", "slaves"):
            (device / folder).mkdir(parents=True)
        (device / ("queue/rotational" if rotational else "partition")).write_text(f"{rotational}\n")
        for other in lower:
            (device / "slaves" / Path(other).name).symlink_to(tmp_path / "devices" / other)
        (tmp_path / f"dev/block/8:{minor}").symlink_to(device)
        (tmp_path / "class/block" / device.name).symlink_to(device)
    mounts = tmp_path / "mountinfo"
    mounts.write_text(
        "1 0 8:0 / / rw - ext4 /dev/sda rw\n"
        "2 1 0:40 / /mnt/btrfs rw - btrfs /dev/nvme0n1p1 rw\n"
        "3 1 0:41 / /mnt/zfs rw - zfs tank/data rw\n"
    )

    def detect(path: str, major: int, minor: int) -> str:
        return detect_drive_class(path, os.makedev(major, minor), tmp_path, mounts)

    assert [detect("/d", 8, minor) for minor in range(6)] == [
        "hdd",
        "ssd",
        "ssd",
        "ssd",
        "ssd",
        "hdd",
    ]
    assert detect("/mnt/btrfs/drive", 0, 44) == "ssd"
    assert detect("/mnt/zfs", 0, 41) == "hdd"
    assert detect("/d", 0, 0) == ""

    (tmp_path / "link").symlink_to("/mnt/btrfs")
    members = tmp_path / "fs/btrfs/uuid/devices"
    members.mkdir(parents=True)
    for member, expected in (("nvme0n1p1", "ssd"), ("sda", "hdd")):
        (members / member).symlink_to(tmp_path / "class/block" / member)
        assert detect("/mnt/btrfs/drive", 0, 44) == expected
        assert detect(f"{tmp_path}/link/drive", 0, 44) == expected
