"""Mutations that make the health function report false claims, which the health oracle must
detect.
"""

# Mutations replace attributes of modules and classes, which mypy rejects.
# mypy: disable-error-code="attr-defined,assignment,misc,method-assign,arg-type"

from ops.canary.canary import Canary
from ops.canary.result import CanaryResult
from ops.health import assess
from ops.keeper.repair.node_runs import NodeRuns
from tests.sim.broken.registry import mutation


@mutation("the claimed tolerance is not above the real one", "fair")
def tolerance_ignores_offline_drives(world):
    """Always report the scheme's full tolerance."""
    tolerance_of = assess.tolerance_of

    def promised(inputs, cluster, *rest):
        found = tolerance_of(inputs, cluster, *rest)
        return type(found)(drives=cluster.scheme.m)

    assess.tolerance_of = promised


@mutation("health reports working reads only while every object is readable", "fair")
def unreadable_objects_are_ignored(world):
    """Report neither offline drives nor the keeper's count of unreadable objects."""
    assess.readability_problems = lambda *_, **__: ()


@mutation("a failing canary means that the state is not ok", "fair")
def the_canary_is_ignored(world):
    """Base health only on what etcd, the nodes and the keeper report."""
    Canary.result = lambda self: CanaryResult()


@mutation("a scan does not vouch for a node that has restarted since", "fair")
def scan_outlives_a_restart(world):
    """Trust the last scan for as long as the drives are not seen offline."""
    NodeRuns.restarted_drives = lambda *_: frozenset()
