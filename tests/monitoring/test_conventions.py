"""Metric names, and whether generated files are current."""

import json
import re
from pathlib import Path

import pytest

from ops.dashboards import pages as dashboards
from ops.generators.reference import metrics, pages
from ops.monitoring.metrics import LIFECYCLE_OUTCOMES
from pytest_ostraka import plugin
from tests.monitoring.expressions import panel_expressions, rules
from tests.monitoring.screen import dashboard_names, load_dashboard, panels_of

RUNBOOKS = Path(__file__).parents[2] / "ops" / "runbooks"
FAMILIES = {family.name: family for family in metrics.iter_metric_families()}
UNITS = ("seconds", "bytes")


def test_metrics_follow_the_conventions_of_prometheus() -> None:
    for name, family in FAMILIES.items():
        assert re.fullmatch(r"ostraka(_[a-z]+)+", name)
        assert name.endswith("_total") == (family.kind == "counter"), name
        if family.kind == "histogram":
            assert name.endswith("_seconds")
        for word in ("milliseconds", "ms", "kilobytes", "mb", "percent", "minutes"):
            assert word not in name.split("_"), "base units only"
        for unit in UNITS:
            if unit in name.split("_"):
                assert name.removesuffix("_total").endswith(unit), "the unit comes last"
        assert family.meaning.endswith("."), name
        assert len(family.meaning) > 10, name


def test_labels_are_a_closed_set() -> None:
    assert {label for family in FAMILIES.values() for label in family.labels} == set(metrics.LABELS)
    assert [
        name for name in LIFECYCLE_OUTCOMES if f"`{name}`" not in metrics.LABELS["outcome"]
    ] == []


@pytest.mark.parametrize(
    ("path", "content", "how"),
    [
        *(
            (path, content, "ops.generators.reference")
            for path, content in pages.render_reference_pages().items()
        ),
        *(
            (path, content, "ops.dashboards")
            for path, content in dashboards.render_generated_files().items()
        ),
    ],
    ids=lambda value: value.name if isinstance(value, Path) else "",
)
def test_generated_files_are_up_to_date(path: Path, content: str, how: str) -> None:
    assert path.read_text() == content, f"run `python -m {how}`"


def test_no_dashboard_is_left_over() -> None:
    wanted = set(dashboards.render_generated_files())
    for folder in (
        dashboards.OPS_DIRECTORY / "dashboards" / "json",
        dashboards.CHART_FILES / "dashboards",
    ):
        assert set(folder.glob("*")) <= wanted


def test_expressions_name_only_metrics_that_exist() -> None:
    """Those of etcd are checked against a real one by the truth test."""
    series = {name for family in FAMILIES.values() for name in family.samples}
    expressions = [expression for _, _, expression in panel_expressions()]
    expressions += [rule.expression for rule in rules()]
    for expression in expressions:
        for name in re.findall(r"\bostraka_\w+", expression):
            assert name in series, expression


def test_cluster_wide_gauges_are_not_summed() -> None:
    """Every process reports the same store-wide value, so a sum would grow with their number."""
    alike = r"ostraka_(?:drive|repairs|scrub|lifecycle|events|replication|snapshot|stored|bucket|usable)_\w+"
    expressions = [expression for _, _, expression in panel_expressions()]
    for expression in [*expressions, *(rule.expression for rule in rules())]:
        assert not re.search(rf"sum by \([^)]*\) \((?:\w+\()?{alike}", expression), expression


def test_every_metric_is_used_by_a_panel_or_alert() -> None:
    text = " ".join(expression for _, _, expression in panel_expressions())
    assert [name for name in FAMILIES if name not in text] == []


def test_dashboards_keep_their_uids() -> None:
    """Bookmarks and links in other dashboards contain them."""
    for name in (
        "health",
        "traffic",
        "buckets",
        "node",
        "drives",
        "processes",
        "etcd",
        "postgresql",
    ):
        assert load_dashboard(name)["uid"] == f"ostraka-{name}"


@pytest.mark.parametrize("name", dashboard_names())
def test_panels_have_titles_and_explain_themselves(name: str) -> None:
    dashboard = load_dashboard(name)
    panels = panels_of(dashboard)
    everything = panels + [panel for panel in dashboard["panels"] if panel["type"] == "row"]
    assert len({panel["title"] for panel in panels}) == len(panels)
    assert len({panel["id"] for panel in everything}) == len(everything)
    assert all(len(panel["description"]) > 5 for panel in panels if panel["targets"])
    cells = [
        (x, y)
        for place in (panel["gridPos"] for panel in everything)
        for x in range(place["x"], place["x"] + place["w"])
        for y in range(place["y"], place["y"] + place["h"])
    ]
    assert len(cells) == len(set(cells)), "panels overlap"
    assert all(x < 24 for x, _ in cells)


def test_panels_of_current_values_use_instant_queries() -> None:
    """With a range query, Grafana would show the last value of series that have ended."""
    panels = [panel for name in dashboard_names() for panel in panels_of(load_dashboard(name))]
    current = [panel for panel in panels if "reduceOptions" in panel["options"]]
    assert {panel["type"] for panel in current} == {"stat", "bargauge"}
    for panel in current:
        assert all(t["instant"] and not t["range"] for t in panel["targets"]), panel["title"]


def test_health_fits_on_one_screen_until_a_row_is_opened() -> None:
    panels = load_dashboard("health")["panels"]
    visible = [panel for panel in panels if not panel.get("collapsed")]
    assert {panel["type"] for panel in visible} == {"stat"}, "only these turn red without data"
    assert max(panel["gridPos"]["y"] + panel["gridPos"]["h"] for panel in visible) <= 18


def test_each_dashboard_fits_into_a_config_map_that_kubectl_applies() -> None:
    """`kubectl apply` copies the object into an annotation, which is limited to 256 KiB."""
    for path, content in dashboards.render_generated_files().items():
        assert len(json.dumps(content)) < 250_000, path.name


def test_every_alert_has_a_runbook_and_every_runbook_an_alert() -> None:
    named = {rule.name: rule.annotations["runbook_url"] for rule in rules()}
    assert named == {name: f"ops/runbooks/{name}.md" for name in named}
    assert {path.stem for path in RUNBOOKS.glob("Ostraka*.md")} == set(named)
    index = (RUNBOOKS / "README.md").read_text()
    assert sorted(re.findall(r"\]\((Ostraka\w+)\.md\)", index)) == sorted(named)
    for rule in rules():
        text = (RUNBOOKS / f"{rule.name}.md").read_text()
        assert text.startswith(f"# {rule.name}\n")
        for heading in ("## What it means", "## What to do", "## When it clears"):
            assert heading in text, rule.name
        assert rule.severity in ("warning", "critical")
        assert f"Severity: {rule.severity}." in text


def test_metrics_that_runbooks_and_documents_name_exist() -> None:
    series = {name for family in FAMILIES.values() for name in family.samples} | set(FAMILIES)
    series |= {"ostraka_variables", "ostraka_services"}  # the pytest plugin's settings
    for path in [*RUNBOOKS.glob("*.md"), *pages.DOCS.glob("*.md")]:
        for name in re.findall(r"\bostraka_[a-z_]+[a-z]", path.read_text()):
            assert name in series or hasattr(plugin, name), (path.name, name)  # or a fixture
