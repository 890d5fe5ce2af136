"""A feature is turned on only if every process of the cluster is known to support it."""

import pytest

from ops.admin.errors import AdminError
from ops.admin.feature_support import check_builds
from ops.build import EARLIER_RELEASE_BUILD_ID, Feature, build_id

NODES = ("node a", "node b")


def check(builds):
    check_builds(builds, NODES, Feature.BUCKET_HISTORY, "bucket history")


def test_this_build_and_later_ones_are_accepted():
    check({"node a": build_id(), "node b": "0.9.0+f12.0123abcd"})


@pytest.mark.parametrize("build", [EARLIER_RELEASE_BUILD_ID, "0.2.0+f1234567", "0.2.0+f0.0123abcd"])
def test_an_earlier_gateway_is_named(build):
    with pytest.raises(AdminError, match=r"bucket history: gateway at m3\. Upgrade"):
        check(dict.fromkeys(NODES, build_id()) | {"gateway at m3": build})


def test_an_offline_node_is_named():
    with pytest.raises(AdminError, match=r"offline.*: node b\. Start"):
        check({"node a": build_id()})
