"""A machine stops only when that is safe, and a drain finishes, is rejected or is cancelled."""

import http.client
import json
from contextlib import closing
from urllib.parse import urlsplit

import pytest

from ops.keeper.repair import absent_drives, tolerance_counts
from tests.support.cluster_clients import (
    BUCKET,
    Clients,
    check_all,
    client_of,
    fetch,
    is_responding,
    locate_all,
    put_all_sizes,
    read_cluster_state,
)
from tests.support.local_cluster import ClusterFailed
from tests.support.small_cluster import small_cluster
from tests.support.waiting import eventually

pytestmark = [pytest.mark.faults, pytest.mark.timeout(400)]
SETTLED = "/health/ready?settled=true"


def url_of(cluster):
    return "--url", cluster.admin_urls[0]


def status(cluster):
    return cluster.admin("status", *url_of(cluster))


def ask(cluster, *words):
    """Run `ok-to-stop`, and check that its exit status matches its answer."""
    try:
        answer = cluster.admin("ok-to-stop", *words, *url_of(cluster))
    except ClusterFailed as error:
        answer = json.loads(str(error))
        assert not answer["ok"]
    else:
        assert answer["ok"]
    return answer


def drives_of(cluster, host):
    return [drive.drive.hex() for drive in read_cluster_state(cluster)[1] if drive.host == host]


def test_after_a_long_absence_the_next_machine_waits_for_the_returned_drives(tmp_path):
    constants = {f"{absent_drives.__name__}.SETTLING_TO_GRACE_RATIO": 4.0}
    with small_cluster(
        tmp_path, drives_per_node=4, grace_seconds=2, bucket=BUCKET, constants=constants
    ) as cluster:
        s3, first = client_of(cluster), cluster.members["node1"]
        digests = put_all_sizes(s3, "before")
        assert status(cluster)["format"]["is_upgrade_finished"]
        with pytest.raises(ClusterFailed, match=r"NoSuchMachine: 'hots1' .* host1, host2, host3"):
            cluster.admin("ok-to-stop", "hots1", *url_of(cluster))
        assert not ask(cluster, "host1", "host2", "--wait", "10m")["may_change"]

        def is_rebuilt():
            problems = status(cluster)["health"]["problems"]
            return any(problem["code"] == "drives_removable" for problem in problems)

        first.stop()
        eventually(is_rebuilt, 90)
        assert status(cluster)["state"] == "degraded"
        assert ask(cluster, "host2")["may_change"]
        with Clients(s3, "load", threads=1) as clients:
            first.start()
            eventually(lambda: is_responding(f"{cluster.node_urls[0]}/health/ready"), 60)
            eventually(lambda: fetch(cluster.node_urls[0] + SETTLED)[0] == 200, 120)
            cluster_map, _ = read_cluster_state(cluster)
            assert not any(drive.is_auto_out for drive in cluster_map.drives)
            assert ask(cluster, "host2", "--wait", "90s")["ok"]
            cluster.members["node2"].stop()
            check_all(s3, digests)
            clients.await_progress()
        assert clients.errors == []
        check_all(s3, clients.acknowledged)


def test_a_drain_is_rejected_until_it_can_finish_and_can_be_cancelled(tmp_path):
    constants = {f"{tolerance_counts.__name__}.RECOUNT_INTERVAL_SECONDS": 1.0}
    with small_cluster(tmp_path, bucket=BUCKET, constants=constants) as cluster:
        s3, leaving = client_of(cluster), drives_of(cluster, "host3")

        def drain():
            try:
                return cluster.admin("drive", "drain", *leaving)["done"]
            except ClusterFailed as error:
                if "scheme 4+2, which needs 6" in str(error) or "being moved" in str(error):
                    return False
                raise

        wide = put_all_sizes(s3, "wide")
        cluster.admin("scheme", "set", "2+2")
        assert not drain()
        cluster.admin("bucket", "scheme", BUCKET, "4+2", *url_of(cluster))
        for key in wide:
            s3.delete_object(Bucket=BUCKET, Key=key)
        assert not drain()
        cluster.admin("bucket", "scheme", BUCKET, "2+2", *url_of(cluster))
        digests = put_all_sizes(s3, "narrow")
        eventually(lambda: read_cluster_state(cluster)[0].widest_stored_scheme.width == 4, 90)

        cluster.members["keeper"].stop()  # the moves then cannot end before the drain is cancelled
        assert drain()
        cluster.admin("drive", "add", *leaving)
        assert {drive.state for drive in read_cluster_state(cluster)[1]} == {"up"}
        cluster.members["keeper"].start()
        eventually(drain, 90)
        eventually(lambda: not read_cluster_state(cluster)[0].open_epochs, 90)
        cluster.members["node3"].stop()
        check_all(s3, digests)


def test_no_late_write_uses_a_scheme_that_status_has_forgotten(tmp_path):
    """A running PUT, an append and an open upload all began under schemes that were then unset."""
    constants = {f"{tolerance_counts.__name__}.RECOUNT_INTERVAL_SECONDS": 1.0}
    with small_cluster(tmp_path, bucket=BUCKET, constants=constants) as cluster:
        s3, body = client_of(cluster), bytes(6 << 20)
        cluster.admin("bucket", "scheme", BUCKET, "3+1", *url_of(cluster))
        s3.create_multipart_upload(Bucket=BUCKET, Key="open")
        cluster.admin("bucket", "scheme", BUCKET, "5+1", *url_of(cluster))
        s3.put_object(Bucket=BUCKET, Key="log", Body=b"x")
        url = urlsplit(s3.generate_presigned_url("put_object", {"Bucket": BUCKET, "Key": "slow"}))
        with closing(http.client.HTTPConnection(url.netloc, timeout=60)) as slow:
            slow.putrequest("PUT", f"{url.path}?{url.query}")
            slow.putheader("Content-Length", str(len(body)))
            slow.endheaders(body[:-1])
            eventually(lambda: any(cluster.directory.glob("node*/drive*/tmp/*")), 30)
            cluster.admin("bucket", "scheme", BUCKET, "4+2", *url_of(cluster))

            def listed():
                return set(map(str, read_cluster_state(cluster)[0].stored_schemes))

            eventually(lambda: "5+1" not in listed(), 50)
            slow.send(body[-1:])
            assert slow.getresponse().status == 200
        s3.put_object(Bucket=BUCKET, Key="log", Body=body, WriteOffsetBytes=1)
        assert listed() == {"4+2", "3+1"}
        located = locate_all(cluster, ["slow", "log"])
        assert [blobs[-1].tolerance for blobs in located.values()] == [2, 2]
        assert s3.get_object(Bucket=BUCKET, Key="slow")["Body"].read() == body


def test_the_machine_of_the_last_gateway_may_not_stop(tmp_path):
    with small_cluster(tmp_path) as cluster:
        gateway = cluster.members["gateway1"]
        gateway.stop()
        gateway.environment = {**gateway.environment, "POD_MACHINE": "host1"}
        gateway.start()
        gateway.await_output("ready ")
        assert ask(cluster, "host2", "--wait", "2m")["ok"]
        assert "no gateway runs on another machine" in ask(cluster, "host1")["reason"]
        problems = status(cluster)["health"]["problems"]
        assert "service_on_one_machine" in {problem["code"] for problem in problems}
