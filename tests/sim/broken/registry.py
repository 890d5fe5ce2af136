"""The registry of mutations, and helpers for writing them."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from placement.membership.records import CLUSTER
from placement.metastore.interface import exists

ALWAYS = exists(CLUSTER)
"""A transaction condition that is always true."""
DRIVE = "one drive"
"""The profile name of mutations that the single-drive simulation detects."""


class Nothing(Exception):
    """An exception that is never raised. Substituting it disables an `except` clause."""


@dataclass(frozen=True, slots=True)
class Rule:
    """A patch that disables the correctness rule that `rule` states.

    `profile` names the kind of seed most likely to detect the mutation. `apply` patches modules and
    is never undone, so each run needs its own process.
    """

    name: str
    promise: str
    tilt: str
    take_out: Callable[[Any], None]


RULES: dict[str, Rule] = {}


TakeOut = Callable[[Any], None]
"""A function that applies a mutation. It receives the world that is about to run."""


def rule(promise: str, tilt: str) -> Callable[[TakeOut], TakeOut]:
    """Return a decorator that registers a function, under its name, as a mutation of `rule`."""

    def register(take_out: TakeOut) -> TakeOut:
        name = take_out.__name__
        RULES[name] = Rule(name, promise, tilt, take_out)
        return take_out

    return register


def always(*ignored: Any) -> Any:
    """Return an always-true condition. Replaces functions that build a transaction condition."""
    return ALWAYS
