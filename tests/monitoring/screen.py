"""Evaluates the dashboards' JSON files against a Prometheus, with Grafana's own library."""

import contextlib
import json
import os
import re
import subprocess
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from tests.tools.recipes import GRAFANA_LIBRARY

JSON_DIRECTORY = Path(__file__).parents[2] / "ops" / "dashboards" / "json"
RED, AMBER, GREEN, NEUTRAL = "red", "orange", "green", "text"


@dataclass(frozen=True)
class Value:
    """What a panel displays for one series. `name` is "" if there is no data."""

    name: str
    text: str
    color: str
    links: list[str]


class Screen(dict[str, list[Value]]):
    """The values of each panel, by its title."""

    @property
    def colors(self) -> set[str]:
        return {value.color for values in self.values() for value in values}

    @property
    def is_green(self) -> bool:
        return self.colors == {GREEN}

    def shown(self, title: str) -> dict[str, tuple[str, str]]:
        """Return the text and color of a panel's values, by their names without the job."""
        return {value.name.rpartition(": ")[2]: (value.text, value.color) for value in self[title]}

    def only(self, title: str) -> tuple[str, str]:
        """Return the text and color of a panel that has one value."""
        (value,) = self[title]
        return value.text, value.color

    def __repr__(self) -> str:
        return "".join(
            f"\n{title}: " + ", ".join(f"{v.name} = {v.text} ({v.color})" for v in values)
            for title, values in self.items()
        )


def dashboard_names() -> list[str]:
    return sorted(path.stem.removeprefix("ostraka-") for path in JSON_DIRECTORY.glob("*.json"))


def load_dashboard(name: str) -> Any:
    return json.loads((JSON_DIRECTORY / f"ostraka-{name}.json").read_text())


def panels_of(dashboard: Any) -> list[Any]:
    """Return all panels other than rows, including those in collapsed rows."""
    return [panel for each in dashboard["panels"] for panel in each.get("panels", [each])]


def query(url: str, expression: str, at: float | None = None) -> list[Any]:
    """Return the series of an instant query, as Prometheus sends them."""
    form = urllib.parse.urlencode({"query": expression} | ({"time": str(at)} if at else {}))
    try:
        with urllib.request.urlopen(f"{url}/api/v1/query", form.encode(), timeout=30) as response:
            return list(json.load(response)["data"]["result"])
    except urllib.error.HTTPError as error:
        raise AssertionError(f"{expression}: {error.read().decode()}") from error


def listed_jobs(url: str, dashboard: Any, at: float | None = None) -> list[str]:
    """Return the options of the dashboard's job variable, which "All" stands for."""
    (variable,) = (each for each in dashboard["templating"]["list"] if each["name"] == "job")
    assert "allValue" not in variable
    expression = variable["query"]["query"].removeprefix("query_result")
    expression = expression.replace("$__range", dashboard["time"]["from"].removeprefix("now-"))
    lines = (f'{{job="{series["metric"]["job"]}"}} 1 0' for series in query(url, expression, at))
    return sorted(re.findall(variable["regex"].strip("/"), "\n".join(lines)))


class Grafana:
    """Stands in for Grafana's stat and bar gauge panels."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process

    def first_screen(
        self, url: str, name: str = "health", *, job: str = "", at: float | None = None
    ) -> Screen:
        """Return what a dashboard shows before a row is opened.

        `url` is that of Prometheus. Without a `job`, all stores are selected, as by default.
        """
        dashboard = load_dashboard(name)
        return self._evaluate(url, dashboard, dashboard["panels"], job, at)

    def whole_screen(
        self, url: str, name: str, *, job: str = "", at: float | None = None
    ) -> Screen:
        """Return what a dashboard shows with all rows open."""
        dashboard = load_dashboard(name)
        return self._evaluate(url, dashboard, panels_of(dashboard), job, at)

    def display(self, panel: Any, results: dict[str, list[Any]]) -> list[Value]:
        """Return a panel's values, given the series of each query by its reference ID."""
        assert self._process.stdin
        assert self._process.stdout
        print(
            json.dumps({"panel": panel, "results": results}), file=self._process.stdin, flush=True
        )
        response = self._process.stdout.readline()
        assert response, "Node.js has ended; its error is in the captured output"
        return [Value(**value) for value in json.loads(response)]

    def _evaluate(
        self, url: str, dashboard: Any, panels: list[Any], job: str, at: float | None
    ) -> Screen:
        jobs = [job] if job else listed_jobs(url, dashboard, at)
        selected = json.dumps(f"({'|'.join(map(re.escape, jobs))})")
        screen = Screen()
        for panel in panels:
            if panel["type"] not in ("stat", "bargauge"):
                continue
            results = {}
            for target in panel["targets"]:
                assert target["instant"], panel["title"]
                expression = re.sub(r'"\$\w+"', '".*"', target["expr"].replace('"$job"', selected))
                results[target["refId"]] = query(url, expression, at)
            screen[panel["title"]] = self.display(panel, results)
        return screen


@contextlib.contextmanager
def running_grafana() -> Iterator[Grafana]:
    """Load Grafana's library in Node.js, or skip the test if `make tools` has not installed it."""
    if not GRAFANA_LIBRARY.is_installed():
        pytest.skip("@grafana/data is not installed")
    folder = GRAFANA_LIBRARY.folder
    with subprocess.Popen(
        [folder / "bin/node", Path(__file__).with_name("display_values.cjs")],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        env=os.environ | {"NODE_PATH": str(folder / "node_modules")},
    ) as process:
        yield Grafana(process)


def read_first_screen(url: str, name: str = "health", *, job: str = "") -> Screen:
    """Evaluate a dashboard once. To poll, use `running_grafana`, which loads the library only once."""
    with running_grafana() as grafana:
        return grafana.first_screen(url, name, job=job)
