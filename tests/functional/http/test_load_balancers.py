"""The shipped configurations of HAProxy and nginx pass signed requests of every size to a store."""

import io
import random
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import pytest
from boto3.s3.transfer import TransferConfig
from botocore.config import Config
from botocore.exceptions import ReadTimeoutError

from tests.support.aws_session import SESSION
from tests.support.load_balancers import balancer_of
from tests.support.local_cluster import Member, free_ports
from tests.support.skips import require_program
from tests.support.store_process import CLEAN_ENVIRONMENT, StoreProcess
from tests.support.waiting import eventually

pytestmark = pytest.mark.faults

MIB = 1 << 20
SIZES = {"empty": 0, "copied": 1000, "one stripe": 300_000, "several stripes": 3 * MIB + 1}
KEYS = ("a//b", "a/../b", "a b+c%20d&e=f?g#h", "ü/€")
"""A proxy that normalizes or decodes these paths invalidates their signatures."""


@pytest.fixture(params=["haproxy", "nginx"])
def balanced(request: pytest.FixtureRequest, store: StoreProcess, tmp_path: Path) -> Iterator[Any]:
    """A client that reaches the store through a load balancer, and does not retry."""
    require_program(request.param)
    (port,) = free_ports(1)
    balancer = balancer_of(tmp_path, port, [store.endpoint], [store.admin_url], [request.param])
    assert balancer is not None
    process = Member(
        balancer.name, "balancer", balancer.command, tmp_path / "log", CLEAN_ENVIRONMENT
    )

    def is_forwarding() -> bool:
        assert process.process is not None
        assert process.process.poll() is None, process.describe()
        try:
            return (
                "x-amz-request-id" in httpx.get(balancer.url, timeout=60, trust_env=False).headers
            )
        except httpx.ConnectError:
            return False

    process.start()
    try:
        eventually(is_forwarding, 60, f"{balancer.name} does not reach the store")
        yield SESSION.client(
            "s3",
            endpoint_url=balancer.url,
            aws_access_key_id=store.credentials[0],
            aws_secret_access_key=store.credentials[1],
            region_name="us-east-1",
            config=Config(signature_version="s3v4", retries={"total_max_attempts": 1}),
        )
    finally:
        process.kill()


def test_requests_of_every_size_pass_through(balanced: Any, s3: Any, bucket: str) -> None:
    generate = random.Random(0).randbytes
    bodies = {key: generate(size) for key, size in (SIZES | dict.fromkeys(KEYS, 10)).items()}
    for key, body in bodies.items():
        balanced.put_object(Bucket=bucket, Key=key, Body=body, Metadata={"with_underscore": "1"})
    bodies["parts"] = generate(6 * MIB)
    balanced.upload_fileobj(
        io.BytesIO(bodies["parts"]),
        bucket,
        "parts",
        {"Metadata": {"with_underscore": "1"}},
        Config=TransferConfig(multipart_threshold=5 * MIB, multipart_chunksize=5 * MIB),
    )

    for client in (balanced, s3):
        listed = client.list_objects_v2(Bucket=bucket)["Contents"]
        assert [each["Key"] for each in listed] == sorted(bodies)
        for key, body in bodies.items():
            response = client.get_object(Bucket=bucket, Key=key)
            assert response["Body"].read() == body, key
            assert response["Metadata"] == {"with_underscore": "1"}, key
    link = balanced.generate_presigned_url("get_object", {"Bucket": bucket, "Key": "parts"})
    part = httpx.get(link, headers={"Range": f"bytes={MIB}-"}, timeout=60, trust_env=False)
    assert (part.status_code, part.content) == (206, bodies["parts"][MIB:])


def test_a_paced_write_whose_client_has_given_up_is_not_stored(
    balanced: Any, store: StoreProcess, s3: Any, bucket: str
) -> None:
    impatient = SESSION.client(
        "s3",
        endpoint_url=balanced.meta.endpoint_url,
        aws_access_key_id=store.credentials[0],
        aws_secret_access_key=store.credentials[1],
        region_name="us-east-1",
        config=balanced.meta.config.merge(Config(read_timeout=0.5)),
    )
    store.admin("limit", "set", "bucket", bucket, "--bandwidth", "2kB")
    time.sleep(0.2)  # the workers learn of the limit
    with pytest.raises(ReadTimeoutError):
        impatient.put_object(Bucket=bucket, Key="key", Body=bytes(10_000))
    s3.put_object(Bucket=bucket, Key="key", Body=b"newer")
    eventually(lambda: store.metrics()["ostraka_requests_inflight"] == 0, 30)
    assert s3.get_object(Bucket=bucket, Key="key")["Body"].read() == b"newer"
