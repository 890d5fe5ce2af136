"""Mutations of how idle jobs sleep and wake."""

# Mutations replace attributes of modules and classes, which mypy rejects.
# mypy: disable-error-code="attr-defined,assignment,misc,method-assign,arg-type"

import asyncio
import math

from ops.keeper.framework import runner
from placement.metastore.key_watch import KeyWatch
from placement.runtime.quiet_watch import ChangeWatch
from storage_node.drive.trouble import DriveProblemSignal
from tests.sim.mutations.registry import mutation


@mutation("idle jobs stop polling", "fair")
def jobs_never_sleep(world):
    ChangeWatch.is_unchanged_since = lambda self, moment: False


@mutation("a change of its keys wakes a job", "fair")
def key_watches_miss_changes(world):
    KeyWatch._watch = lambda *_: asyncio.Event().wait()


@mutation("a damaged shard wakes repair", "fair")
def nodes_report_no_damage(world):
    DriveProblemSignal.update = lambda self: None


@mutation("a sleeping job still runs now and then", "fair")
def sleeping_jobs_trust_their_watches(world):
    runner.SAFETY_POLL_SECONDS = math.inf
