"""Metrics about a pair of sites. Both sites export the standby's figures."""

import math
from collections.abc import Iterator

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from gateway.metadata.sites.records import SiteRole
from ops.keeper.job_status import SiteStatus


def site_metric_families(site: SiteStatus | None) -> Iterator[Metric]:
    """Yield the metrics of a paired store, and nothing for any other."""
    if site is None or not site.role:
        return
    for name, meaning, value in (
        ("site_is_primary", "1 if this site accepts writes.", site.role == SiteRole.PRIMARY),
        (
            "standby_lag_seconds",
            "Age of the time up to which the standby site is complete, or +Inf if that is unknown.",
            site.lag_seconds,
        ),
        ("standby_waiting_keys", "Keys that the standby site is copying.", site.waiting),
        ("standby_failed_keys", "Keys that the standby site fails to copy.", site.failed),
        (
            "standby_comparison_age_seconds",
            "Time since the last comparison of the sites ended, or +Inf before the first.",
            site.comparison_age_seconds,
        ),
    ):
        yield GaugeMetricFamily(
            f"ostraka_{name}", meaning, math.inf if value is None else float(value)
        )
    yield CounterMetricFamily(
        "ostraka_standby_copied_versions", "Versions that the standby site has copied.", site.copied
    )
