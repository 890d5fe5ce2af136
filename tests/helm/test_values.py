"""No value is accepted and ignored: it changes the objects, is rejected, or causes a warning."""

import copy
import json
import re
from collections.abc import Iterator
from itertools import pairwise
from typing import Any, NamedTuple

import pytest
import yaml  # type: ignore[import-untyped]

from tests.helm import generate
from tests.helm.toolbox import run_digests, toolbox_or_skip
from tests.helm.value_sets import ACCEPTED
from tests.support.sampling import sample_cases

Leaf = tuple[str | int, ...]
"""The keys that lead to a value. The index 0 stands for the first item of a list."""

DEFAULTS = yaml.safe_load((generate.CHART / "values.yaml").read_text())
SCHEMA = generate.schema()
BASES = {
    **ACCEPTED,
    "everything-else": {
        "tls": {"enabled": True, "existingSecret": "s3-tls"},
        "monitoring": {"serviceMonitor": {"enabled": True}},
        "console": {"enabled": True, "service": {"type": "NodePort"}},
    },
}
"""Configurations in which to change a value. Each value must apply in at least one."""
pytestmark = pytest.mark.timeout(400)  # the tools may have to be fetched first


class Outcome(NamedTuple):
    """Whether a changed value alters the objects, and whether the notes call it ineffective."""

    has_effect: bool
    has_warning: bool


def find_leaves(path: Leaf, schema: dict[str, Any], default: Any) -> Iterator[tuple[Leaf, Any]]:
    """Yield every value of the schema and of values.yaml, with its schema."""
    default = default if isinstance(default, dict) else {}
    if "properties" not in schema and (schema or not default):
        yield path, schema
    for key in {**schema.get("properties", {}), **default}:
        inner = schema.get("properties", {}).get(key, {})
        yield from find_leaves((*path, key), inner, default.get(key))
    if "properties" in schema.get("items", {}):
        yield from find_leaves((*path, 0), schema["items"], None)


# `global` belongs to a parent chart, which passes it to all of its subcharts.
LEAVES = {leaf: schema for leaf, schema in find_leaves((), SCHEMA, DEFAULTS) if leaf != ("global",)}


def name_of(leaf: Leaf) -> str:
    """Return the name under which the notes report the value."""
    return ".".join(map(str, leaf[: leaf.index(0)] if 0 in leaf else leaf))


def merged(defaults: Any, values: Any) -> Any:
    if not (isinstance(defaults, dict) and isinstance(values, dict)):
        return values
    return defaults | {key: merged(defaults.get(key), value) for key, value in values.items()}


def other_value(schema: dict[str, Any], value: Any) -> Any:
    """Return a value of the same type that differs from `value`."""
    if "enum" in schema:
        return next(choice for choice in schema["enum"] if choice != value)
    match schema.get("type", "string"):
        case "boolean":
            return not value
        case "string":
            return f"1{value or 'x'}"
        case "object":
            return {**(value or {}), "other": "x"}
        case "array":
            item = "other" if schema.get("items", {}).get("type") == "string" else {"name": "other"}
            return [*(value or []), item]
        case _:
            return (value or 6) + 1


def with_change(values: dict[str, Any], leaf: Leaf) -> dict[str, Any]:
    """Return a copy of the values in which one leaf is different."""
    changed = copy.deepcopy(values)
    parent: Any = changed
    effective = merged(DEFAULTS, values)
    for key, following in pairwise(leaf):
        if following == 0 and not effective[key]:
            return with_change(values, leaf[: leaf.index(0)])  # the list has no item to change
        parent = parent[key] if key == 0 else parent.setdefault(key, {})
        effective = effective[key]
    parent[leaf[-1]] = other_value(LEAVES[leaf], effective.get(leaf[-1]))
    return changed


def render(sets: list[dict[str, Any]]) -> list[dict[str, str]]:
    toolbox_or_skip()
    return list(run_digests({"chart": str(generate.CHART), "sets": sets}))


def find_inactive() -> dict[str, set[Leaf]]:
    """Return the values that the chart considers ineffective in each configuration."""
    show = ['{{ fail (printf "<<%s>>" (include "ostraka.inactiveValues" . | fromYaml | toJson)) }}']
    results = render([values | {"extraObjects": show} for values in BASES.values()])
    found = {}
    for base, result in zip(BASES, results, strict=True):
        reasons = json.loads(result["error"].partition("<<")[2].partition(">>")[0])
        found[base] = {
            leaf
            for reason, names in reasons.items()
            for leaf in LEAVES
            if f"{name_of(leaf)}.".startswith(tuple(f"{name}." for name in names))
            and not reason.startswith(f"{name_of(leaf)} ")
        }
    return found


def apply_changes(bases: dict[Leaf, str]) -> dict[Leaf, Outcome]:
    """Change each leaf in its configuration. The result omits the changes that are rejected."""
    results = render([*BASES.values(), *(with_change(BASES[b], leaf) for leaf, b in bases.items())])
    before = dict(zip(BASES, results, strict=False))
    assert not any(result["error"] for result in before.values())
    errors = [result["error"] for result in results if result["error"]]
    assert all("execution error" in error for error in errors), "only `fail` may reject a change"
    return {
        leaf: Outcome(
            has_effect=after["digest"] != before[base]["digest"],
            has_warning=any(
                f"{name_of(leaf)}.".startswith(f"{name}.")
                for names in re.findall(r"have no effect: (.*)\.", after["notes"])
                for name in names.split(", ")
            ),
        )
        for (leaf, base), after in zip(bases.items(), results[len(BASES) :], strict=True)
        if not after["error"]
    }


@pytest.mark.soak
def test_every_value_has_an_effect_where_it_applies() -> None:
    inactive, bases = find_inactive(), {}
    for leaf in LEAVES:
        bases[leaf] = next((base for base in BASES if leaf not in inactive[base]), "")
        assert bases[leaf], f"add a configuration in which {name_of(leaf)} applies"
    assert [leaf for leaf, outcome in apply_changes(bases).items() if not outcome.has_effect] == []


def test_notes_name_the_values_that_have_no_effect() -> None:
    values = {
        "node": {"replicas": 3, "podLabels": {"a": "b"}, "port": 9100},
        "networkPolicy": {"enabled": False, "s3From": [{"podSelector": {}}]},
    }
    unused, *clean = render([values, ACCEPTED["single"], ACCEPTED["cluster-full"]])
    assert [line for line in unused["notes"].splitlines() if "no effect" in line] == [
        "Warning: mode is single, so these values have no effect: node.podLabels, node.replicas.",
        "Warning: networkPolicy.enabled is off, so these values have no effect: "
        "networkPolicy.s3From.",
    ]
    assert not any("no effect" in result["notes"] for result in clean)


@pytest.mark.soak
@pytest.mark.parametrize("base", sample_cases(list(BASES), 2))
def test_exactly_the_values_without_an_effect_cause_a_warning(base: str) -> None:
    """Every value is changed in this configuration."""
    outcomes = apply_changes(dict.fromkeys(LEAVES, base))
    assert {leaf: o for leaf, o in outcomes.items() if o.has_effect == o.has_warning} == {}
