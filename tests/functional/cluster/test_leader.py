"""The etcd leader is killed under load: measures the write outage, and checks that no write is
lost.

A longer form, which also holds the time against its bound:

    LEADER_KILLS=10 python -m pytest -m soak -s tests/functional/cluster/test_leader.py
"""

import hashlib
import itertools
import json
import os
import random
import threading
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from ops.health.problems import Code
from tests.functional.process_faults import start_again
from tests.support.aws_session import SESSION
from tests.support.health_oracle import HealthOracle
from tests.support.local_cluster import LocalCluster
from tests.support.waiting import eventually

KILLS = int(os.environ.get("LEADER_KILLS", "3"))
IS_TIMED = "LEADER_KILLS" in os.environ
GAP_SECONDS_MAX = 5.0
WRITERS = 6
BUCKET = "leader"

pytestmark = pytest.mark.timeout(300 + 60 * KILLS)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    """Three members of etcd that flush, three nodes of two drives, two gateways."""
    with LocalCluster(tmp_path / "cluster", nodes=3, drives_per_node=2, scheme="4+2") as running:
        yield running


def leader_of(cluster: LocalCluster) -> str | None:
    """The name of the member that leads; None while nobody does."""
    for number, url in enumerate(cluster.etcd_urls, 1):
        request = urllib.request.Request(f"{url}/v3/maintenance/status", b"{}")
        try:
            with urllib.request.urlopen(request, timeout=2) as response:
                status = json.loads(response.read())
        except OSError:
            continue
        if status.get("leader") == status["header"]["member_id"]:
            return f"etcd{number}"
    return None


class Writers:
    """Threads that write keys of their own and some again and again; what was acknowledged, and when."""

    def __init__(self, cluster: LocalCluster) -> None:
        access_key, secret_key = cluster.credentials
        self.s3: list[Any] = [
            SESSION.client(
                "s3",
                endpoint_url=url,
                aws_access_key_id=access_key,
                aws_secret_access_key=secret_key,
                region_name="us-east-1",
                config=Config(
                    s3={"addressing_style": "path"},
                    # Each answer counts: a client's own retries would hide how long it takes.
                    retries={"total_max_attempts": 1},
                    max_pool_connections=WRITERS,
                    read_timeout=30,
                ),
            )
            for url in cluster.endpoints
        ]
        self._numbers = itertools.count()
        self._stop = threading.Event()
        self._lock = threading.Lock()
        self.acknowledged_at: list[float] = []
        self.possible: dict[str, set[str]] = {}
        self.refused = 0
        self._threads = [threading.Thread(target=self._work, args=(n,)) for n in range(WRITERS)]

    def __enter__(self) -> Writers:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()

    def _work(self, number: int) -> None:
        chance = random.Random(number)
        for turn in itertools.count():
            if self._stop.is_set():
                return
            # Nobody else writes these keys: what was acknowledged last is what must be there.
            key = f"same/{number}" if turn % 4 == 0 else f"new/{next(self._numbers)}"
            is_large = number == 0 and turn % 8 < 2
            body = chance.randbytes(1_200_000 if is_large else chance.choice((100, 4_000, 40_000)))
            digest = hashlib.sha256(body).hexdigest()
            with self._lock:
                self.possible.setdefault(key, {"absent"}).add(digest)
            try:
                self.s3[number % len(self.s3)].put_object(Bucket=BUCKET, Key=key, Body=body)
            except BotoCoreError, ClientError:
                self.refused += 1
                time.sleep(0.02)
                continue
            with self._lock:
                self.possible[key] = {digest}
                self.acknowledged_at.append(time.monotonic())
            time.sleep(0.2)  # limits the number of objects that are read back

    def await_progress(self) -> None:
        wanted = len(self.acknowledged_at) + 20
        eventually(lambda: len(self.acknowledged_at) > wanted, 60)

    def gap_seconds(self, since: float) -> float:
        """The longest time without a success from then to the last one."""
        times = [since, *(at for at in sorted(self.acknowledged_at) if at > since)]
        return max(later - earlier for earlier, later in itertools.pairwise(times))

    def lost(self) -> list[str]:
        """Keys that hold neither what was acknowledged last nor a later attempt."""
        return [key for key, digests in self.possible.items() if self._held(key) not in digests]

    def _held(self, key: str) -> str:
        try:
            body = self.s3[0].get_object(Bucket=BUCKET, Key=key)["Body"].read()
        except self.s3[0].exceptions.NoSuchKey:
            return "absent"
        return hashlib.sha256(body).hexdigest()


@pytest.mark.parametrize(
    "kills",
    [
        pytest.param(1, marks=pytest.mark.faults, id="once"),
        pytest.param(KILLS, marks=pytest.mark.soak, id="repeatedly"),
    ],
)
def test_killing_the_etcd_leader_loses_no_write(cluster: LocalCluster, kills: int) -> None:
    writers = Writers(cluster)
    writers.s3[0].create_bucket(Bucket=BUCKET)
    gaps = []
    with writers:
        for _ in range(kills):
            writers.await_progress()
            while (leader := leader_of(cluster)) is None:
                writers.await_progress()
            member = cluster.members[leader]
            killed_at = time.monotonic()
            member.kill()
            writers.await_progress()
            gaps.append(writers.gap_seconds(killed_at))
            HealthOracle.of_cluster(cluster).check(
                lambda health: health.state == "degraded" and health.has(Code.ETCD_MEMBER_DOWN),
                seconds=90,
            )
            start_again(cluster, member)
    lost = writers.lost()
    print(
        f"\n{kills} leaders killed; longest times without a successful write:"
        f" {', '.join(f'{gap:.2f}' for gap in gaps)} s; {len(writers.acknowledged_at)} writes"
        f" acknowledged, {writers.refused} refused, {len(lost)} lost"
    )
    assert lost == []
    # The time is checked only on request, because it depends on the machine's load.
    assert not IS_TIMED or max(gaps) < GAP_SECONDS_MAX
