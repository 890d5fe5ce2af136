"""Finds mutations that no longer fit the source, without running a simulation.

It applies every mutation, so it needs its own process: `python -m tests.sim.stale_mutations`.
"""

import inspect
import re
import sys
from collections.abc import Iterator
from typing import Any

from tests.sim.mutations import MUTATIONS

_PACKAGES = ("gateway", "ops", "placement", "storage_node", "tests")
_ABSENT = object()


def _copy_namespaces() -> dict[Any, dict[str, Any]]:
    """Return the attributes of the project's loaded modules and of their classes."""
    owners: list[Any] = []
    for name, module in sys.modules.items():
        if name.partition(".")[0] in _PACKAGES:
            classes = filter(inspect.isclass, vars(module).values())
            owners += [module, *(each for each in classes if each.__module__ == name)]
    return {owner: dict(vars(owner)) for owner in owners}


def _find_mismatches(owner: Any, original: Any, replacement: Any) -> Iterator[str]:
    """Yield the reasons why a function cannot stand in for the one that it replaces."""
    if not (inspect.isfunction(original) and inspect.isfunction(replacement)):
        return
    parameters = inspect.signature(original).parameters.values()
    required = [p for p in parameters if p.default is p.empty]
    try:
        inspect.signature(replacement).bind_partial(
            *(p for p in required if p.kind <= p.POSITIONAL_OR_KEYWORD),
            **{p.name: p for p in parameters if p.kind is p.KEYWORD_ONLY},
        )
    except TypeError as error:
        yield str(error)
    if inspect.isclass(owner):
        for name in set(re.findall(r"\bself\.(\w+)", inspect.getsource(replacement))):
            if not hasattr(owner, name) and not re.search(
                rf"self\.{name}\b", inspect.getsource(sys.modules[owner.__module__])
            ):
                yield f"its class has no attribute {name}"


def find_problems() -> Iterator[str]:
    """Apply and undo each mutation, and yield a line for each patch that does not fit."""
    namespaces = _copy_namespaces()
    for mutation in MUTATIONS.values():
        mutation.apply(None)
        patches = [
            (owner, name, before.get(name, _ABSENT), value)
            for owner, before in namespaces.items()
            if vars(owner) != before
            for name, value in vars(owner).items()
            if value is not before.get(name, _ABSENT)
        ]
        if not patches:
            yield f"{mutation.name} changes nothing"
        for owner, name, original, replacement in patches:
            where = f"{mutation.name} patches {owner.__name__}.{name}"
            if original is _ABSENT:
                delattr(owner, name)
            else:
                setattr(owner, name, original)
            if not hasattr(owner, name):
                yield f"{where}, which does not exist"
            yield from (f"{where}: {why}" for why in _find_mismatches(owner, original, replacement))


if __name__ == "__main__":
    sys.exit("\n".join(find_problems()) or None)
