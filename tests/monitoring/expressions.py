"""Adapts dashboard and alert expressions to a test of seconds."""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import yaml  # type: ignore[import-untyped]

from ops.dashboards.pages import ALERTS
from tests.monitoring.screen import dashboard_names, load_dashboard, panels_of

RATE_SECONDS = 10


@dataclass(frozen=True)
class Rule:
    """One alert."""

    group: str
    name: str
    expression: str
    annotations: dict[str, str]
    severity: str


def rules() -> list[Rule]:
    document = yaml.safe_load(ALERTS.read_text())
    return [
        Rule(group["name"], rule["alert"], rule["expr"], rule["annotations"], rule["labels"]["severity"])
        for group in document["groups"]
        for rule in group["rules"]
    ]  # fmt: skip


def panel_expressions() -> list[tuple[str, str, str]]:
    """Dashboard, panel and expression as Grafana would send it with everything chosen.

    The instant queries of a panel share out its series by color, so they count as one expression.
    """
    found = []
    for name in dashboard_names():
        for panel in panels_of(load_dashboard(name)):
            expressions = [target["expr"] for target in panel["targets"]]
            if any(target["instant"] for target in panel["targets"]):
                expressions = [" or ".join(expressions)]
            found += [(name, panel["title"], ready(each)) for each in expressions]
    return found


def ready(expression: str) -> str:
    """A panel's expression with everything chosen and a short interval."""
    expression = expression.replace("$__rate_interval", f"{RATE_SECONDS}s")
    expression = re.sub(r"=~\"\$\w+\"", '=~".*"', expression)
    assert "$" not in expression, expression
    return expression


def without_thresholds(expression: str) -> Iterator[str]:
    """Both sides of every comparison, which must each return series."""
    expression = re.sub(r" offset \d+[mh]", "", expression)  # a test has no past that long
    for part in re.split(r" and on \(job\) | and | unless | or ", expression):
        yield from (
            side for side in re.split(r" [<>] ", part) if not re.fullmatch(r"[\d.]+", side.strip())
        )


def hastened(document: dict[str, Any], range_seconds: int = RATE_SECONDS) -> dict[str, Any]:
    """The rules with short windows and no waiting, for a test to see them fire and clear."""
    groups = []
    for group in document["groups"]:
        made = []
        for rule in group["rules"]:
            # A week stays a week: it only says what the best of the past was.
            shorter = re.sub(r"\[(?:\d+[mh])\]", f"[{range_seconds}s]", rule["expr"])
            made.append({**rule, "expr": shorter, "for": "0s"})
        groups.append({"name": group["name"], "rules": made})
    return {"groups": groups}
