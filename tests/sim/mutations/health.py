"""Mutations that make the health function report false claims, which the health oracle must
detect.
"""

# Mutations replace attributes of modules and classes, which mypy rejects.
# mypy: disable-error-code="attr-defined,assignment,misc,method-assign,arg-type"

from dataclasses import replace

from ops.canary.canary import Canary
from ops.canary.result import CanaryResult
from ops.health import assess
from ops.keeper.repair.node_runs import NodeProcessIds
from tests.sim.mutations.registry import mutation


@mutation("the claimed tolerance is not above the real one", "fair")
def tolerance_ignores_offline_drives(world):
    """Always report the scheme's full tolerance."""
    compute_failure_tolerance = assess.compute_failure_tolerance

    def promised(inputs, cluster, *rest):
        found = compute_failure_tolerance(inputs, cluster, *rest)
        return type(found)(drives=cluster.scheme.m)

    assess.compute_failure_tolerance = promised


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
    NodeProcessIds.restarted_drives = lambda *_: frozenset()


@mutation("the state is ok only while any one machine can stop", "fair")
def state_ignores_pending_scans(world):
    """Report the right tolerance, but no problem while drives await their scan."""
    assess.keeper_problems = lambda *_: ()
    assess.machine_problems = lambda *_, **__: ()


@mutation("the tolerance of machines follows the drives to where they are now", "fair")
def moved_drives_count_at_their_former_machine(world):
    """Take each drive's machine from the cluster map alone."""
    placement_margins = assess.placement_margins
    assess.placement_margins = lambda inputs, *rest: placement_margins(
        replace(inputs, registered_drives=()), *rest
    )
