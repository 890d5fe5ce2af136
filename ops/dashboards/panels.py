"""The kinds of panels that the dashboards use, as presets of Grafana's builders.

Tiles and bars show the present. Their queries are instant, because a range query keeps returning
the last value of a series that has ended, and they are red when they get no data.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from grafana_foundation_sdk.builders import bargauge, prometheus, stat, statetimeline, timeseries
from grafana_foundation_sdk.builders import common as option_builders
from grafana_foundation_sdk.builders.dashboard import FieldColor, ThresholdsConfig
from grafana_foundation_sdk.models import common as options
from grafana_foundation_sdk.models import dashboard as models

from ops.dashboards.queries import Query

RED, AMBER, GREEN = "red", "orange", "green"
NEUTRAL: Final = "text"
"""The color of a value that is neither good nor bad."""
DATASOURCE: Final = options.DataSourceRef(type_val="prometheus", uid="${datasource}")
Colors = Mapping[float, str]
"""The color from each value upward. Lower values are red."""
Words = Mapping[int, tuple[str, str]]
"""The text and color that replace a value."""
SPACE_USED_COLORS: Final[Colors] = {0: GREEN, 0.85: AMBER, 0.95: RED}
"""Amber begins where the console and the alert OstrakaCapacityLow warn."""


def graph(
    *,
    title: str,
    description: str,
    queries: Sequence[Query],
    unit: str = "short",
    width: int = 8,
    minimum: float | None = 0,
    maximum: float | None = None,
    stacked: bool = False,
) -> timeseries.Panel:
    """Return a time series. `unit` is a Grafana unit ID, such as `s`, `bytes` or `percentunit`."""
    stacking = options.StackingMode.NORMAL if stacked else options.StackingMode.NONE
    panel = (
        _describe(timeseries.Panel(), title, description, unit)
        .span(width)
        .height(8)
        .targets([target.range() for target in _targets(queries)])
        .fill_opacity(20 if stacked else 5)
        .stacking(option_builders.StackingConfig().mode(stacking))
        .legend(option_builders.VizLegendOptions().show_legend(True))
        .tooltip(
            option_builders.VizTooltipOptions()
            .mode(options.TooltipDisplayMode.MULTI)
            .sort(options.SortOrder.DESCENDING)
        )
    )
    if minimum is not None:
        panel.min(minimum)
    return panel if maximum is None else panel.max(maximum)


def timeline(*, title: str, description: str, query: Query, words: Words) -> statetimeline.Panel:
    """Return a full-width band for each series, which shows its values as words and colors."""
    return (
        _describe(statetimeline.Panel(), title, description, "none")
        .span(24)
        .height(5)
        .targets([target.range() for target in _targets([query])])
        # In the default mode, the panel would show threshold ranges instead of the words.
        .color_scheme(FieldColor().mode(models.FieldColorModeId.FIXED).fixed_color(RED))
        .mappings(_mappings(words))
    )


def tile(
    *,
    title: str,
    description: str,
    queries: Sequence[Query],
    unit: str = "short",
    width: int = 6,
    height: int = 5,
    colors: Colors | None = None,
    words: Words | None = None,
) -> stat.Panel:
    """Return a panel with the current value of each series. Without `colors`, it is neutral."""
    panel = _describe(stat.Panel(), title, description, unit).span(width).height(height)
    return _show_current_values(panel, queries, colors, words).graph_mode(
        options.BigValueGraphMode.NONE
    )


def bars(
    *,
    title: str,
    description: str,
    queries: Sequence[Query],
    width: int = 8,
    words: Words | None = None,
) -> bargauge.Panel:
    """Return a bar for each series, which is the used fraction of some space."""
    panel = _describe(bargauge.Panel(), title, description, "percentunit").span(width).height(8)
    return (
        _show_current_values(panel, queries, SPACE_USED_COLORS, words)
        .min(0)
        .max(1)
        .orientation(options.VizOrientation.HORIZONTAL)
    )


def as_list(panel: stat.Panel) -> stat.Panel:
    """Show each series of a tile on a line of its own, with its name."""
    return (
        panel.orientation(options.VizOrientation.HORIZONTAL)
        .text_mode(options.BigValueTextMode.VALUE_AND_NAME)
        .text(option_builders.VizTextDisplayOptions().title_size(16).value_size(18))
    )


def recolor(colors: Colors, words: Words | None = None) -> list[models.DynamicConfigValue]:
    """Return the properties of an override that gives some series of a tile other colors."""
    return [
        models.DynamicConfigValue("thresholds", _thresholds(colors).build()),
        *([models.DynamicConfigValue("mappings", _mappings(words))] if words else []),
    ]


def _describe[Panel: (stat.Panel, bargauge.Panel, timeseries.Panel, statetimeline.Panel)](
    panel: Panel, title: str, description: str, unit: str
) -> Panel:
    return panel.title(title).description(description).unit(unit).datasource(DATASOURCE)


def _targets(queries: Sequence[Query]) -> list[prometheus.Dataquery]:
    return [
        prometheus.Dataquery()
        .ref_id(chr(ord("A") + number))
        .datasource(DATASOURCE)
        .expr(query.expression)
        .legend_format(query.legend or "{{job}}")
        for number, query in enumerate(queries)
    ]


def _show_current_values[CurrentPanel: (stat.Panel, bargauge.Panel)](
    panel: CurrentPanel, queries: Sequence[Query], colors: Colors | None, words: Words | None
) -> CurrentPanel:
    return (
        panel.targets([target.instant() for target in _targets(queries)])
        .reduce_options(option_builders.ReduceDataOptions().calcs(["last"]).values(False))
        .color_scheme(FieldColor().mode(models.FieldColorModeId.THRESHOLDS))
        .thresholds(_thresholds(colors or {0: NEUTRAL}))
        .mappings(_mappings(words or {}))
    )


def _thresholds(colors: Colors) -> ThresholdsConfig:
    steps = [models.Threshold(value, color) for value, color in sorted(colors.items())]
    mode = models.ThresholdsMode.ABSOLUTE
    return ThresholdsConfig().mode(mode).steps([models.Threshold(None, RED), *steps])


def _mappings(words: Words) -> list[models.ValueMapping]:
    results = {str(value): models.ValueMappingResult(*result) for value, result in words.items()}
    no_data = models.DashboardSpecialValueMapOptions(
        models.SpecialValueMatch.NULL_AND_NAN, models.ValueMappingResult("No data", RED)
    )
    return [*([models.ValueMap(results)] if results else []), models.SpecialValueMap(no_data)]
