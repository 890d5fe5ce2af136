"""Builds Prometheus metrics that have labels."""

from collections.abc import Iterable, Sequence
from typing import Any

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric


class MetricRows:
    """Builds metrics from rows of label values that end in a number, or in an object with one.

    A family has one series for each row, unless that number is None.
    """

    def __init__(self, labels: Sequence[str], rows: Iterable[Sequence[Any]]) -> None:
        self._labels = labels
        self._rows = list(rows)

    def gauge(self, name: str, meaning: str, field: str = "") -> Metric:
        return self._add_series(GaugeMetricFamily(name, meaning, labels=self._labels), field)

    def counter(self, name: str, meaning: str, field: str = "") -> Metric:
        return self._add_series(CounterMetricFamily(name, meaning, labels=self._labels), field)

    def _add_series(self, family: GaugeMetricFamily | CounterMetricFamily, field: str) -> Metric:
        for *labels, item in self._rows:
            if (value := getattr(item, field) if field else item) is not None:
                family.add_metric(labels, value)
        return family
