"""One rate limit holds for three machines together."""

import json
import time
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx
import pytest

from tests.bench._flood import RepeatingConnection, encode_request
from tests.bench._load import Target
from tests.support.machines import Machine, killed_at_the_end, new_machines, start_cluster
from tests.support.waiting import eventually

REQUESTS_PER_SECOND = 20
BYTES_PER_SECOND = 400_000
OBJECT_SIZE_BYTES = 40_000
SECONDS = 5


def measure_rate(
    machines: Sequence[Machine], keys: tuple[str, str], method: str, path: str, body: bytes = b""
) -> float:
    """Repeat a request on each machine, and return the successes per second after a warm-up.

    The limits are far below what busy cores can serve, so they decide the rate of downloads.
    """
    start = time.monotonic() + 2

    def repeat(machine: Machine) -> Counter[int]:
        request = encode_request(Target(machine.url, *keys), method, path, body=body)
        connection, statuses = RepeatingConnection(machine.url, request), Counter[int]()
        with connection.socket:
            while time.monotonic() < start + SECONDS:
                status = connection.call()
                statuses[status] += start <= time.monotonic() < start + SECONDS
                time.sleep(0.02)
        return statuses

    with ThreadPoolExecutor(2 * len(machines)) as pool:
        statuses = sum(pool.map(repeat, [*machines, *machines]), Counter[int]())
    assert set(statuses) == {200}
    print(method, path, len(machines), "machines:", statuses[200] / SECONDS, "per second")
    return statuses[200] / SECONDS


@pytest.mark.faults
@pytest.mark.timeout(240)
def test_limits_hold_on_three_machines(scratch: Path) -> None:
    """Uploads and the exchange of demands wait for flushes, so a busy disk would set the rates."""
    with killed_at_the_end(new_machines(scratch, 3)) as machines:
        start_cluster(machines)
        first, _, third = machines
        credentials = json.loads((first.state / "credentials.json").read_text())
        keys = credentials["access_key"], credentials["secret_key"]
        s3, body = first.client(first.state / "credentials.json"), bytes(OBJECT_SIZE_BYTES)
        for bucket in ("requests", "bytes"):
            s3.create_bucket(Bucket=bucket)
            s3.put_object(Bucket=bucket, Key="key", Body=body)
        assert httpx.get(f"{third.url}/bytes/key", trust_env=False).status_code == 403
        first.admin("limit", "set", "bucket", "bytes", "--bandwidth", str(BYTES_PER_SECOND))
        rate = measure_rate(machines, keys, "GET", "/bytes/key") * OBJECT_SIZE_BYTES
        assert rate == pytest.approx(BYTES_PER_SECOND, rel=0.2)

        def uploads_reach_the_limit() -> bool:
            """A busy machine can keep uploads below the limit for a while, but never above it."""
            rate = measure_rate(machines, keys, "PUT", "/bytes/key", body) * OBJECT_SIZE_BYTES
            assert rate <= 1.2 * BYTES_PER_SECOND
            return rate >= 0.8 * BYTES_PER_SECOND

        eventually(uploads_reach_the_limit, 60)

        first.admin("limit", "set", "key", keys[0], "--requests", str(REQUESTS_PER_SECOND))
        for used in (machines, [third]):
            rate = measure_rate(used, keys, "GET", "/requests/key")
            assert rate == pytest.approx(REQUESTS_PER_SECOND, rel=0.2), len(used)

        def lists_caller_of_third_machine() -> bool:
            tenants = first.admin("limit", "usage")["tenants"]
            return "(anonymous)" in [each["tenant"] for each in tenants]

        eventually(lists_caller_of_third_machine, 30)
