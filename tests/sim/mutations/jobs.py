"""Mutations of how keepers share the background jobs, and report on them."""

# Mutations replace attributes of modules and classes, which mypy rejects.
# mypy: disable-error-code="attr-defined,assignment,misc,method-assign,arg-type"

from ops.keeper.framework import balance
from ops.keeper.framework.activity import JobActivity
from ops.keeper.framework.elections import Elections
from tests.sim.mutations.registry import mutation


@mutation("a keeper that joins is given some of the jobs", "fair")
def keepers_hand_nothing_over(world):
    Elections._is_surplus = lambda self, election: False


@mutation("a job is not divided while a keeper of an earlier release leads it", "fair")
def shares_ignore_earlier_releases(world):
    balance.can_divide = lambda leaders, election: True


@mutation("a job that makes no progress is a health problem", "fair")
def stalls_go_unnoticed(world):
    JobActivity._find_stall = lambda self: None
