"""Metrics about the offsite copy and a pair of sites. Both sites export the standby's figures."""

import math
from collections.abc import Iterator

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from gateway.metadata.sites.offsite import OffsiteMode
from gateway.metadata.sites.records import SiteRole
from ops.keeper.job_status import OffsiteStatus, SiteStatus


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


def offsite_metric_families(copy: OffsiteStatus | None) -> Iterator[Metric]:
    if copy is None or copy.mode != OffsiteMode.COPYING:
        return
    yield GaugeMetricFamily(
        "ostraka_offsite_lag_seconds",
        "Age of the time up to which the offsite copy is complete, or +Inf if that is unknown.",
        math.inf if copy.lag_seconds is None else copy.lag_seconds,
    )
    yield GaugeMetricFamily(
        "ostraka_offsite_waiting_keys",
        "Keys that are being written to the offsite copy.",
        copy.waiting,
    )
    yield CounterMetricFamily(
        "ostraka_offsite_copied_versions",
        "Versions that were written to the offsite copy.",
        copy.copied,
    )
