"""Fixtures that let the tests of one file share a cluster of `ostraka up`."""

from contextlib import closing

import pytest

from tests.functional.up_cluster import SharedCluster


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with closing(SharedCluster(tmp_path_factory, {})) as shared:
        yield shared


@pytest.fixture
def machines(cluster, request):
    """The running machines of `cluster`."""
    yield from cluster.lend(request)
