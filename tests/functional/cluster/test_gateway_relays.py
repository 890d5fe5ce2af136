"""A gateway with relays keeps serving consistently while they are stalled or killed."""

import itertools
import os
import signal
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from tests.support.cluster_clients import BUCKET, client_of
from tests.support.cluster_on_postgres import ClusterOnPostgres
from tests.support.local_cluster import descendants
from tests.support.postgres_process import PostgresCluster, require_postgres
from tests.support.signals import suspend
from tests.support.small_cluster import small_cluster
from tests.support.store_process import NO_WAITING_FOR_LIMITS
from tests.support.waiting import eventually

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]
WORKERS = 2
WITH_RELAYS = {
    "placement.metastore.relay.link.WORKERS_WITHOUT_RELAY_MAX": 1,
    **NO_WAITING_FOR_LIMITS,
}


@pytest.fixture(params=["etcd", "postgresql"])
def cluster(request, tmp_path):
    with ExitStack() as stack:
        if request.param == "etcd":
            options = {"nodes": 1, "drives_per_node": 3, "scheme": "2+1", "workers": WORKERS}
            running = small_cluster(tmp_path, bucket=BUCKET, constants=WITH_RELAYS, **options)
        else:
            require_postgres()
            postgres = stack.enter_context(PostgresCluster())
            running = ClusterOnPostgres(tmp_path, postgres, workers=WORKERS).running(WITH_RELAYS)
        yield stack.enter_context(running)


def find_relays(cluster):
    (gateway,) = [each for each in cluster.members.values() if each.kind == "gateway"]
    found = []
    for pid in descendants(gateway.process.pid):
        with suppress(OSError):
            if Path(f"/proc/{pid}/comm").read_text().startswith("ostraka relay"):
                found.append(pid)
    return found


def test_gateway_serves_and_follows_limits_with_and_without_its_relay(cluster):
    numbers, url = itertools.count(), ("--url", cluster.admin_urls[0])

    def is_limited():
        with closing(client_of(cluster)) as s3:
            try:
                for _ in range(5):
                    s3.list_objects_v2(Bucket=BUCKET, MaxKeys=1)
            except ClientError as error:
                assert error.response["ResponseMetadata"]["HTTPStatusCode"] == 503  # noqa: PT017
                return True
        return False

    def check():
        for _ in range(2 * WORKERS):
            body = b"%d" % next(numbers)
            with closing(client_of(cluster)) as writer, closing(client_of(cluster)) as reader:
                writer.put_object(Bucket=BUCKET, Key="key", Body=body)
                assert reader.get_object(Bucket=BUCKET, Key="key")["Body"].read() == body
        cluster.admin("limit", "set", "bucket", BUCKET, "--requests", "1", *url)
        eventually(is_limited, 60, "the limit did not reach the workers")
        cluster.admin("limit", "clear", "bucket", BUCKET, *url)
        eventually(lambda: not any(is_limited() for _ in range(4 * WORKERS)), 60)

    check()
    (relay,) = find_relays(cluster)
    suspend(relay)
    try:
        check()
    finally:
        os.kill(relay, signal.SIGKILL)
    eventually(lambda: bool(set(find_relays(cluster)) - {relay}), 60, "the relay was not restarted")
    check()
