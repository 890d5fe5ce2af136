"""Checks that the dashboards of a release get data from Prometheus."""

import json
import re
import time
from collections.abc import Iterator

from tests.kube.api import Resource
from tests.kube.load_client import BUCKET
from tests.kube.observer import SCRAPE_SECONDS, Observer
from tests.kube.site import Site
from tests.support.waiting import eventually

INTERVAL = f"{12 * SCRAPE_SECONDS}s"
BUILT_IN_VARIABLES = {"__rate_interval": INTERVAL, "__interval": INTERVAL, "__range": "1h"}
UNUSED_FEATURES = re.compile("ostraka_(events|replication|site|standby|offsite|drive_class)_")
"""The metrics of features that the release does not use, and which therefore have no series."""


def substitute(expression: str, variables: dict[str, str]) -> str:
    return re.sub(r"\$\{?([a-z_]+)\}?", lambda match: variables[match[1]], expression)


def parse_menu(variable: Resource) -> tuple[str, str]:
    """Return the expression of a variable, and the label whose values its menu offers."""
    query = variable["query"]["query"]
    if match := re.fullmatch(r"label_values\((.+), (\w+)\)", query):
        return match[1], match[2]
    match, label = (
        re.fullmatch(r"query_result\((.+)\)", query),
        re.match(r"/(\w+)=", variable["regex"]),
    )
    assert match, variable
    assert label, variable
    return match[1], label[1]


def choose_variables(observer: Observer, dashboard: Resource) -> dict[str, str]:
    """Select all values that each menu offers. Unlike `.*`, this excludes what the menu lacks."""
    variables = dict(BUILT_IN_VARIABLES)
    for variable in dashboard["templating"].get("list", []):
        if variable["type"] == "query":
            expression, label = parse_menu(variable)
            found = observer.query(substitute(expression, variables))
            values = {labels[label] for labels, _ in found if label in labels}
            escaped = [re.escape(value).replace("\\", "\\\\") for value in sorted(values)]
            variables[variable["name"]] = "|".join(escaped) or "the menu is empty"
    return variables


def required_queries(panel: Resource) -> list[Resource]:
    """Return the queries that have data in a healthy store, without those that only recolor a tile."""
    overrides = panel.get("fieldConfig", {}).get("overrides", []) if panel["type"] == "stat" else []
    matchers = [override["matcher"] for override in overrides]
    recolored = {matcher["options"] for matcher in matchers if matcher["id"] == "byFrameRefID"}
    return [query for query in panel.get("targets", []) if query["refId"] not in recolored]


def empty_queries(observer: Observer, dashboard: Resource) -> Iterator[str]:
    variables = choose_variables(observer, dashboard)
    for row in dashboard["panels"]:
        for panel in (row, *row.get("panels", [])):
            for query in required_queries(panel):
                expression = substitute(query["expr"], variables)
                if not UNUSED_FEATURES.search(expression) and not observer.query(expression):
                    yield f"{dashboard['title']}: {panel['title']}: {expression}"


def check(site: Site) -> None:
    release, observer = site.release, site.observer
    scraped = sorted(labels["pod"] for labels, _ in observer.query("up == 1"))
    pods = sorted(
        pod["metadata"]["name"] for pod in release.pods("node", "gateway", "keeper", "etcd")
    )
    assert scraped == pods, f"the ServiceMonitors lead to {scraped}"
    found = release.api.request(f"{release.path('configmaps')}?labelSelector=grafana_dashboard")
    dashboards = [json.loads(text) for item in found["items"] for text in item["data"].values()]
    assert dashboards, "the release has no dashboards"
    release.admin("settings", "set", "--bucket-metrics=5")
    release.admin("bucket", "quota", BUCKET, "--max-bytes=100GiB", "--max-objects=1000000")
    release.admin("bucket", "history", BUCKET, "--keep=1h")
    empty: list[str] = []

    def has_all_data() -> bool:
        time.sleep(SCRAPE_SECONDS)
        empty[:] = [query for item in dashboards for query in empty_queries(observer, item)]
        return not empty

    try:
        eventually(has_all_data, 180)
    except AssertionError:
        raise AssertionError("these queries get no data:\n" + "\n".join(empty)) from None
