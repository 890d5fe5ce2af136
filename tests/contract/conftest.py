"""Fixtures of the contract tests: a real etcd, started once."""

from collections.abc import Iterator

import pytest

from tests.support.etcd_process import EtcdCluster


@pytest.fixture(scope="session")
def etcd_cluster() -> Iterator[EtcdCluster]:
    """One etcd member, shared by all tests without being cleared."""
    cluster = EtcdCluster()
    yield cluster
    cluster.close()
