"""Measures the size of an object's metadata in etcd.

A longer form: SIZED_OBJECTS=50000 python -m pytest -m soak -s
tests/functional/cluster/test_metadata_size.py
"""

import os
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from ops.monitoring.metadata_headroom import OBJECT_SIZE_BYTES
from tests.support.cluster_clients import client_of
from tests.support.local_cluster import LocalCluster
from tests.support.small_cluster import small_cluster

OBJECTS = int(os.environ.get("SIZED_OBJECTS", "5000"))
"""Pages that etcd has yet to free count as used. They can add 200 KB, which is spread over these."""
QUOTA_BYTES = 8 << 30

pytestmark = [
    pytest.mark.soak,
    pytest.mark.timeout(300 + OBJECTS / 10),
]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    """As small as it can be: what is counted is in etcd."""
    with small_cluster(tmp_path / "cluster", nodes=1, drives_per_node=3, scheme="") as running:
        yield running


def in_use_bytes(cluster: LocalCluster) -> float:
    """Return the bytes in use in etcd's file, as etcd reports them."""
    with urllib.request.urlopen(f"{cluster.etcd_urls[0]}/metrics", timeout=5) as response:
        for line in response.read().decode().splitlines():
            if line.startswith("etcd_mvcc_db_total_size_in_use_in_bytes "):
                return float(line.split()[1])
    raise AssertionError("etcd does not tell its size")


def test_metadata_size_per_object_matches_the_documentation(cluster: LocalCluster) -> None:
    s3 = client_of(cluster)
    s3.create_bucket(Bucket="sized")

    def put(number: int) -> None:
        s3.put_object(Bucket="sized", Key=f"folder/object-{number:09}", Body=b"x" * 1024)

    before = in_use_bytes(cluster)
    with ThreadPoolExecutor(8) as pool:
        for _ in pool.map(put, range(OBJECTS)):
            pass
    each = (in_use_bytes(cluster) - before) / OBJECTS
    print(
        f"\n{each:.0f} bytes an object of {OBJECTS}; 8 GiB hold"
        f" {QUOTA_BYTES / each / 1e6:.1f} million; told: {OBJECT_SIZE_BYTES} bytes"
    )
    # The documented figure is conservative, but not by much.
    assert OBJECT_SIZE_BYTES / 2 < each < OBJECT_SIZE_BYTES
