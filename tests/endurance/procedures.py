"""Rotates the secrets and switches sites while the clients run."""

import math
import time
from collections.abc import Sequence

from tests.endurance.client import Client
from tests.endurance.cluster import COLD_CLASS, RECOVERY_SECONDS, Cluster, run_admin
from tests.endurance.failures import SWITCH, FaultPeriod
from tests.endurance.journal import Journal
from tests.support.machines import Machine
from tests.support.site_pair import outcome
from tests.support.waiting import eventually

CATCH_UP_SECONDS = 3600.0
WRITES_AFTER_SWITCH = 100


def pair_sites(cluster: Cluster) -> None:
    """Start the standby, and wait for its first copy."""
    standby = cluster.standby
    standby.up().await_output("ready http://")
    cluster.admin("scheme", "class", "set", COLD_CLASS, "1+2", at=standby)
    token = cluster.admin("site", "invite", "--address", cluster.first.url)["token"]
    cluster.admin("site", "join", token, "--address", standby.url, at=standby)
    await_copy(cluster, standby)


def await_copy(cluster: Cluster, standby: Machine) -> None:
    """Wait until a site is complete up to now. It must not have had any write of its own."""
    began_ms, deadline = time.time() * 1000, time.monotonic() + CATCH_UP_SECONDS
    while ((site := cluster.admin("site", "status", at=standby))["complete_ms"] or 0) < began_ms:
        assert time.monotonic() < deadline, f"{standby.name} does not catch up: {site}"
        time.sleep(5)
    assert not site["kept_bucket"], f"{standby.name} had writes that the primary lacks: {site}"


def rotate_secrets(cluster: Cluster, journal: Journal) -> None:
    """Replace root's keys, the cluster key and the CA. This excuses no failed request."""
    first = cluster.first
    old_root = first.client(cluster.credentials)
    journal.note("the rotation begins")
    with cluster.admin_lock:
        run_admin(first, "secrets", "rotate-root-keys")
        run_admin(first, "secrets", "rotate-root-keys", "--finish")
    run_admin(first, "secrets", "rotate-cluster-key", "--export", str(first.folder / "new.key"))
    journal.note("root's keys and the cluster key are replaced")
    run_admin(first, "secrets", "rotate-ca")
    journal.note("the CA is replaced")
    if outcome(old_root.list_buckets) != "InvalidAccessKeyId":
        journal.report_problem("root's old keys are not rejected")
    cluster.await_ok()
    journal.count("rotations")


def switch_to(
    site: list[Machine], cluster: Cluster, clients: Sequence[Client], journal: Journal
) -> None:
    """Promote a site, and wait until the clients have found all their keys there and written more."""
    await_copy(cluster, site[0])
    with cluster.admin_lock:
        journal.faults.append(period := FaultPeriod(time.monotonic(), math.inf, SWITCH))
        cluster.admin("site", "promote", at=site[0])
        cluster.primary = site
        journal.faults[-1] = period._replace(ended=time.monotonic())
    journal.note(f"{site[0].name} was promoted in {time.monotonic() - period.began:.1f} s")
    eventually(
        lambda: all(client.verified_site is site for client in clients),
        RECOVERY_SECONDS,
        "the clients do not finish reading their keys",
    )
    wanted = journal.counts["acknowledged writes"] + WRITES_AFTER_SWITCH
    eventually(
        lambda: journal.counts["acknowledged writes"] >= wanted,
        RECOVERY_SECONDS,
        "the new primary accepts too few writes",
    )
    journal.count("switches")
