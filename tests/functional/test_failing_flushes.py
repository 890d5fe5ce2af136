"""A PUT is not acknowledged when the kernel reports that its flush failed."""

import shutil
import subprocess
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from tests.support.health_oracle import check_health
from tests.support.store_process import StoreProcess

pytestmark = [
    pytest.mark.soak,
    pytest.mark.skipif(shutil.which("cc") is None, reason="there is no C compiler"),
    pytest.mark.skipif(not Path("/proc/sys/fs/aio-nr").exists(), reason="the kernel has no AIO"),
]


@pytest.fixture(scope="module")
def library(tmp_path_factory):
    built = tmp_path_factory.mktemp("aio") / "failing_aio.so"
    source = Path(__file__).with_name("failing_aio.c")
    subprocess.run(["cc", "-shared", "-fPIC", "-o", built, source, "-ldl"], check=True)
    return built


@pytest.mark.parametrize("size_bytes", [100, 300 << 10, 8 << 20])
def test_a_put_fails_if_its_flush_fails(library, size_bytes, tmp_path):
    marker = tmp_path / "failing"
    launcher = ("env", f"LD_PRELOAD={library}", f"FAIL_AIO_WHILE_EXISTS={marker}")
    store = StoreProcess(tmp_path / "store", ("--workers", "1"), launcher=launcher)
    body = b"x" * size_bytes
    try:
        s3 = store.start().client()
        s3.create_bucket(Bucket="pots")
        s3.put_object(Bucket="pots", Key="before", Body=body)

        marker.touch()
        try:
            response = s3.put_object(Bucket="pots", Key="during", Body=body)
        except ClientError as error:
            response = error.response
        assert marker.stat().st_size, "no flush failed: the store or caio bypasses syscall()"
        assert response["ResponseMetadata"]["HTTPStatusCode"] == 503
        check_health(store)

        store.kill()
        marker.unlink()
        s3 = store.start().client()
        assert s3.get_object(Bucket="pots", Key="before")["Body"].read() == body
    finally:
        store.kill()
