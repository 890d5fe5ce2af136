"""The common parts of all dashboards: identity, time range, variables and rows."""

from collections.abc import Mapping, Sequence
from typing import Final

from grafana_foundation_sdk.builders import dashboard as builders
from grafana_foundation_sdk.cog.builder import Builder
from grafana_foundation_sdk.models import dashboard as models

from ops.dashboards.panels import DATASOURCE
from ops.dashboards.queries import MEMORY, STORE

Panels = Sequence[Builder[models.Panel]]
"""Panels from left to right. The widths on each full line must add up to 24."""

_STORES: Final = (
    "query_result(group by (job) (last_over_time(ostraka_write_quorum[$__range]))"
    f" or group by (job) (last_over_time(ostraka_write_quorum[{MEMORY}])) and group by (job) (up))"
)
"""The jobs that reported in the time range, and dead stores that Prometheus still tries to scrape."""


def new_dashboard(name: str, title: str, description: str) -> builders.Dashboard:
    """Return an empty dashboard with the UID `ostraka-<name>`."""
    others = (
        builders.DashboardLink("Ostraka")
        .type(models.DashboardLinkType.DASHBOARDS)
        .tags(["ostraka"])
        .as_dropdown(True)
        .include_vars(True)
        .keep_time(True)
    )
    # The builder's default placement would hide the list in a menu.
    others.build().placement = None  # type: ignore[assignment]
    return (
        builders.Dashboard(f"Ostraka / {title}")
        .uid(f"ostraka-{name}")
        .description(description)
        .tags(["ostraka"])
        .link(others)
    )


def store_dashboard(
    *,
    name: str,
    title: str,
    description: str,
    rows: Mapping[str, Panels],
    first_screen: Panels = (),
    variables: Mapping[str, str] | None = None,
) -> models.Dashboard:
    """Return a dashboard of the selected stores. Rows below a `first_screen` are collapsed.

    `variables` adds a drop-down list for each label, with the values that the given metric has.
    """
    dashboard = (
        new_dashboard(name, title, description)
        .tooltip(models.DashboardCursorSync.CROSSHAIR)
        .refresh("30s")
        .time("now-3h", "now")
        .with_variable(
            builders.DatasourceVariable("datasource").label("Data source").type("prometheus")
        )
        # Without a value of its own, "All" means the listed jobs, and not those of other programs.
        .with_variable(_variable("job", _STORES).regex('/job="([^"]+)"/'))
    )
    for label, metric in (variables or {}).items():
        query = f"label_values({STORE.series(metric)}, {label})"
        dashboard.with_variable(_variable(label, query).all_value(".*"))
    for panel in first_screen:
        dashboard.with_panel(panel)
    for heading, panels in rows.items():
        row = builders.Row(heading)
        if first_screen:
            for panel in panels:
                row.with_panel(panel)
            dashboard.with_row(row)
        else:
            dashboard.with_row(row)
            for panel in panels:
                dashboard.with_panel(panel)
    return _number_panels(dashboard.build())


def _variable(label: str, query: str) -> builders.QueryVariable:
    return (
        builders.QueryVariable(label)
        .label(label.capitalize())
        .datasource(DATASOURCE)
        .query({"query": query, "refId": label})
        .definition(query)
        .refresh(models.VariableRefresh.ON_TIME_RANGE_CHANGED)
        .sort(models.VariableSort.ALPHABETICAL_ASC)
        .multi(True)
        .include_all(True)
        .current(models.VariableOption(text="All", value="$__all"))
    )


def _number_panels(dashboard: models.Dashboard) -> models.Dashboard:
    panels: list[models.Panel | models.RowPanel] = []
    for panel in dashboard.panels or ():
        panels += [panel, *(panel.panels if isinstance(panel, models.RowPanel) else ())]
    for number, panel in enumerate(panels, 1):
        panel.id_val = number
    return dashboard
