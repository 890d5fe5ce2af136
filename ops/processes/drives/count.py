"""Decides among how many processes a node divides its drives."""

import logging
import math
import os
import re

from ops.config.environment import NODE_PROCESSES
from ops.runtime.cpu_limit import usable_cpus

CPUS_MIN = 8
"""With fewer CPUs, the gateway's workers use them up before one process limits the drives."""
DEFAULT_PROCESSES_MAX = 12

log = logging.getLogger("ostraka.node")


def default_process_count(cpus: int, drives: int) -> int:
    """Return at most one process per two CPUs, and none that would not relieve the busiest."""
    if cpus < CPUS_MIN:
        return 1
    drives_each = math.ceil(drives / min(cpus // 2, DEFAULT_PROCESSES_MAX))
    return math.ceil(drives / drives_each)


def choose_process_count(drives: int) -> int:
    """Return the number of processes that hold drives. With 1, the node's main process does."""
    text = os.environ.get(NODE_PROCESSES, "").strip()
    if re.fullmatch("[1-9][0-9]?", text):
        return min(int(text), drives)
    count = default_process_count(usable_cpus(), drives)
    if text:
        log.warning(
            "%s is %r, so the default of %d is used. Set it to a number from 1 to 99",
            *(NODE_PROCESSES, text, count),
        )
    return count
