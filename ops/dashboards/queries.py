"""Builds the PromQL queries of the dashboards.

Every gateway and keeper reports the same values for the store as a whole, so those metrics need
`max` or `min`. Only metrics that count a process's own work can be summed.
"""

from dataclasses import dataclass
from typing import Final

MEMORY: Final = "7d"
"""How long the dashboards remember a store that has stopped reporting."""


@dataclass(frozen=True, slots=True)
class Query:
    """A PromQL expression and its legend, in which `{{label}}` expands to a label's value."""

    expression: str
    legend: str = ""

    def __str__(self) -> str:
        return self.expression


class Selector:
    """Aggregates the series that match some labels.

    `by` lists the labels to group by. A query's default legend shows those other than `job`.
    """

    def __init__(self, *matchers: str) -> None:
        self._matchers = matchers

    def where(self, matcher: str) -> Selector:
        return Selector(*self._matchers, matcher)

    def series(self, metric: str) -> str:
        return f"{metric}{{{','.join(self._matchers)}}}"

    def rate(self, counter: str, window: str = "$__rate_interval") -> str:
        return f"rate({self.series(counter)}[{window}])"

    def max(self, metric: str, legend: str = "", *, by: str = "job") -> Query:
        return aggregate("max", self.series(metric), legend, by=by)

    def min(self, metric: str, legend: str = "", *, by: str = "job") -> Query:
        return aggregate("min", self.series(metric), legend, by=by)

    def sum(self, metric: str, legend: str = "", *, by: str = "job") -> Query:
        return aggregate("sum", self.series(metric), legend, by=by)

    def max_rate(self, counter: str, legend: str = "", *, by: str = "job") -> Query:
        return aggregate("max", self.rate(counter), legend, by=by)

    def sum_rate(self, counter: str, legend: str = "", *, by: str = "job") -> Query:
        return aggregate("sum", self.rate(counter), legend, by=by)

    def mean(self, total: str, count: str, *, by: str) -> Query:
        """Divide the rates of two counters. There is no value while `count` is constant."""
        expression = f"{self.sum_rate(total, by=by)} / ({self.sum_rate(count, by=by)} > 0)"
        return Query(expression, _default_legend(by))

    def quantile(self, share: float, histogram: str, legend: str = "", *, by: str = "job") -> Query:
        buckets = self.sum_rate(f"{histogram}_bucket", by=f"{by}, le")
        return Query(f"histogram_quantile({share}, {buckets})", legend or _default_legend(by))


STORE = Selector('job=~"$job"')
"""The label selector for the Ostraka stores chosen in the dashboard's drop-down list."""


def aggregate(operator: str, series: str | Query, legend: str = "", *, by: str = "job") -> Query:
    grouping = f" by ({by}) " if by else ""
    return Query(f"{operator}{grouping}({series})", legend or _default_legend(by))


def jobs_with(series: str | Query) -> str:
    """Return an expression that is 1 for each job that has any of these series."""
    return f"group by (job) ({series})"


def first_of(*alternatives: str | Query) -> Query:
    """Return a query that takes each series from the first alternative that has it."""
    return Query(" or ".join(map(str, alternatives)))


def labeled(expression: str, label: str, value: str) -> str:
    return f'label_replace({expression}, "{label}", "{value}", "", "")'


REPORTING: Final = jobs_with(STORE.series("ostraka_health_state"))
"""1 for each store with a gateway or keeper that Prometheus can scrape now."""


def _default_legend(by: str) -> str:
    return " ".join("{{" + label + "}}" for label in by.split(", ") if label not in ("", "job"))
