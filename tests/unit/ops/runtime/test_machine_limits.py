"""Bind mounts and CPU limits, which Python's own functions do not see."""

import os
import subprocess

import pytest

from ops.config.gateway import GatewayConfig
from ops.config.mistyped_paths import find_missing_mount
from ops.runtime.cpu_limit import usable_cpus


def test_a_bind_mount_within_one_filesystem_counts_as_mounted(tmp_path):
    source, point, table = tmp_path / "data", tmp_path / "my store", tmp_path / "fstab"
    source.mkdir()
    point.mkdir()
    table.write_text(f"{source} {tmp_path}/my\\040store none bind 0 0\n")
    assert find_missing_mount(point / "inner", table) == str(point)
    if subprocess.run(
        ["mount", "--bind", source, point], capture_output=True, check=False
    ).returncode:
        pytest.skip("a filesystem cannot be mounted here")
    try:
        assert find_missing_mount(point / "inner", table) is None
    finally:
        subprocess.run(["umount", "-l", point], check=True)


def test_the_default_number_of_workers_follows_the_affinity_mask(tmp_path):
    allowed = os.sched_getaffinity(0)
    os.sched_setaffinity(0, {min(allowed)})
    try:
        assert GatewayConfig().workers == 1
    finally:
        os.sched_setaffinity(0, allowed)


def test_the_lowest_quota_of_a_cgroup_and_its_ancestors_limits_the_cpus(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(64)))
    assert usable_cpus(tmp_path) == 64
    (tmp_path / "v2/slice/unit").mkdir(parents=True)
    (tmp_path / "v1").mkdir()
    (tmp_path / "mountinfo").write_text(
        f"30 1 0:26 / {tmp_path}/v2 rw shared:4 - cgroup2 cgroup2 rw\n"
        f"31 1 0:27 /docker/abc {tmp_path}/v1 ro - cgroup cgroup rw,cpu,cpuacct\n"
    )
    (tmp_path / "cgroup").write_text("0::/slice/unit\n")
    (tmp_path / "v2/slice/unit/cpu.max").write_text("max 100000\n")
    assert usable_cpus(tmp_path) == 64
    (tmp_path / "v2/slice/cpu.max").write_text("250000 100000\n")
    assert usable_cpus(tmp_path) == 3
    (tmp_path / "cgroup").write_text("4:cpu,cpuacct:/docker/abc\n")
    (tmp_path / "v1/cpu.cfs_period_us").write_text("100000\n")
    for quota, cpus in ((-1, 64), (200000, 2), (1000, 1)):
        (tmp_path / "v1/cpu.cfs_quota_us").write_text(f"{quota}\n")
        assert usable_cpus(tmp_path) == cpus
