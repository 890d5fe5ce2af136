"""Mutations that make the health function lie. The health oracle must notice each of them."""

# What is taken out is a name inside a module: mypy cannot know that on purpose.
# mypy: disable-error-code="attr-defined,assignment,misc,method-assign,arg-type"

from ops.canary.canary import Canary
from ops.canary.result import CanaryResult
from ops.health import assess
from tests.sim.broken.registry import rule


@rule("the claimed tolerance is not above the real one", "fair")
def tolerance_ignores_offline_drives(world):
    """The tolerance is always the scheme's."""
    tolerance_of = assess.tolerance_of

    def promised(inputs, cluster, *rest):
        found = tolerance_of(inputs, cluster, *rest)
        return type(found)(drives=cluster.scheme.m)

    assess.tolerance_of = promised


@rule("reads are said to work only while every object can be read", "fair")
def unreadable_objects_are_ignored(world):
    """Neither offline drives nor the keeper's count of unreadable objects are reported."""
    assess.readability_problems = lambda *_, **__: ()


@rule("a failing canary means that the state is not ok", "fair")
def the_canary_is_ignored(world):
    """Health relies on what etcd, the nodes and the keeper report."""
    Canary.result = lambda self: CanaryResult()
