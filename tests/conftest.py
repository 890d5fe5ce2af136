"""Settings of all test suites: no deadline for property tests, and the slowest files first."""

import functools
import gc
import os
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx._transports.default as httpx_transport
import pytest
from _pytest import unraisableexception
from hypothesis import HealthCheck, is_hypothesis_test, settings
from hypothesis.internal.conjecture import providers

pytest.register_assert_rewrite("tests.support")

from placement.runtime import tls  # noqa: E402
from tests.support import (  # noqa: E402
    compiled_sources,
    programs,
    promises,
    resumed_runs,
    skips,
    time_limits,
)

os.environ["PATH"] = programs.search_path()

# A shell's background job ignores SIGINT, and so would the commands that the tests interrupt.
signal.signal(signal.SIGINT, signal.default_int_handler)

for name, examples in (("ostraka", 25), ("soak", 500)):
    settings.register_profile(
        name,
        deadline=None,
        max_examples=examples,
        suppress_health_check=[HealthCheck.too_slow],
        print_blob=True,
    )
settings.load_profile("ostraka")

# Otherwise every client, and so every `httpx.get`, parses all root certificates, which takes 35 ms.
httpx_transport.create_ssl_context = functools.cache(httpx_transport.create_ssl_context)  # type: ignore[attr-defined]

# With more threads, etcd, Prometheus and Helm spend much of their CPU time looking for work.
os.environ.setdefault("GOMAXPROCS", "1")
# Their heaps are small, so by default they would collect garbage many times per second.
os.environ.setdefault("GOGC", "400")

TESTS = Path(__file__).parent
LONGEST_FIRST = (
    # These files take longest in `make soak`.
    "functional/packaging/test_dependency_ranges.py",
    "functional/postgres/test_failover.py",
    "functional/drives/test_damaged_files.py",
    "helm/test_dockerfile.py",
    "functional/events/test_brokers.py",
    "functional/up/test_up_soak.py",
    "functional/cluster/test_background_kills.py",
    # These take longest in `make faults`.
    "functional/postgres/test_postgres_recovery.py",
    "functional/up/test_up_outages.py",
    "monitoring/test_first_screen.py",
    "functional/upgrades/test_cluster_upgrade.py",
    "functional/recovery/test_lost_etcd.py",
    "functional/upgrades/test_stored_formats.py",
    "functional/upgrades/test_up_upgrade.py",
    "functional/postgres/test_postgres_status.py",
    "functional/up/test_up_resizing.py",
    "sim/test_fixed_seeds.py",
    "functional/up/test_up_etcd_repair.py",
    "functional/postgres/test_postgres_cluster.py",
    "functional/postgres/test_postgres_lost_etcd.py",
    "sim/test_scenarios.py",
    "functional/up/test_up_etcd_maintenance.py",
    "functional/importing/test_import_from_peers.py",
    "functional/recovery/test_restored_etcd.py",
    "functional/recovery/test_operator_mistakes.py",
    # These take longest in `make test`.
    "functional/cluster/test_cluster.py",
    "functional/serve/test_serve.py",
    "functional/console/test_console_journeys.py",
    "monitoring/test_dashboards.py",
    "functional/cluster/test_rolling_restart.py",
    "functional/up/test_up.py",
    "helm/test_values.py",
    "functional/clients/test_aws_cli.py",
    "functional/recovery/test_rebuild.py",
    "functional/drives/test_degraded.py",
    "functional/replication/test_replicas.py",
    "functional/upgrades/test_migration.py",
    "contract/test_etcd_faults.py",
    "functional/access/test_iam.py",
    "functional/access/test_iam_policies.py",
    "helm/test_scripts.py",
    "unit/placement/test_balance.py",
    "functional/events/test_notifications.py",
    "functional/s3/test_quotas.py",
    "functional/serve/test_hung_processes.py",
    "functional/cluster/test_cluster_tls.py",
    "functional/replication/test_replication_destinations.py",
    "sim/test_drive_crashes.py",
    "functional/clients/test_terraform.py",
    "functional/s3/test_storage_classes.py",
    "functional/s3/test_encryption.py",
    "functional/drives/test_scrub.py",
    "functional/s3/test_multipart.py",
    "sim/test_cluster.py",
    "functional/serve/test_kill.py",
    "functional/monitoring/test_metrics.py",
    "functional/drives/test_full_disk.py",
    "functional/packaging/test_systemd.py",
    "contract/test_metastore.py",
    "monitoring/test_alert_rules.py",
)
"""Each file runs on one worker, so a slow file that starts last would delay the whole run."""


FUNCTIONAL = "tests/functional/"
SHARING = "tests/functional/console/test_console_"
"""Files with this prefix share a worker and its browser, which is slow to start."""


def pytest_addoption(pluginmanager: pytest.PytestPluginManager) -> None:
    """Register the plugin that has an option, before the command line is parsed."""
    pluginmanager.register(resumed_runs)


def pytest_configure(config: pytest.Config) -> None:
    """Register the plugins for hard time limits, precompilation, skips and promises."""
    config.pluginmanager.register(time_limits)
    config.pluginmanager.register(compiled_sources)
    config.pluginmanager.register(skips)
    config.pluginmanager.register(promises)
    if config.option.markexpr == "soak":
        settings.load_profile("soak")
    else:
        # Each worker would spend five seconds parsing all sources for constants to try as values.
        providers.is_local_module_file = lambda _: False  # type: ignore[attr-defined,assignment]


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Iterator[None]:
    """Disable garbage collection while pytest creates a million long-lived objects, then freeze
    them.

    The tests then collect less often than by default, which saves a tenth of their CPU time.
    """
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(10_000, 10, 50)
        gc.enable()


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> Any:
    """Assign whole files to workers, keeping the console's files together."""
    from xdist.scheduler import LoadFileScheduling  # type: ignore[import-untyped]

    class Scheduling(LoadFileScheduling):  # type: ignore[misc]
        def _split_scope(self, nodeid: str) -> str:
            return SHARING if nodeid.startswith(SHARING) else super()._split_scope(nodeid)

    return Scheduling(config, log) if config.getvalue("dist") == "loadfile" else None


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item, nextitem: pytest.Item | None) -> Iterator[None]:
    """Stop the shared store and browser when a worker moves on to tests that do not use them.

    Idle, they take 5% of a core in each worker. A later test that needs them starts them again.

    After each file, collect the young generations, so that the warning about a leaked socket fails
    the file that leaked it. A full collection would take too long.
    """
    yield
    for prefix in (SHARING, FUNCTIONAL):
        if nextitem and item.nodeid.startswith(prefix) and not nextitem.nodeid.startswith(prefix):
            item.session._setupstate.teardown_exact(None)
    if nextitem is None or nextitem.path != item.path:
        gc.collect(1)
        unraisableexception.collect_unraisable(item.config)


def pytest_itemcollected(item: pytest.Item) -> None:
    """Include property tests in `make soak`, which runs them with more examples."""
    is_soak = item.config.option.markexpr == "soak"
    if is_soak and is_hypothesis_test(getattr(item, "obj", None)):
        item.add_marker(pytest.mark.soak)


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Move the slowest files to the front."""
    ranks = {TESTS / name: rank for rank, name in enumerate(LONGEST_FIRST)}
    items.sort(key=lambda item: ranks.get(item.path, len(ranks)))


@pytest.fixture(autouse=True)
def _forget_loaded_certificates() -> None:
    """Keep an in-process `status` from reporting the deleted certificates of earlier tests."""
    with tls._contexts_lock:
        tls._contexts.clear()
