"""Parsing of the version times that a MinIO server sends with replicas."""

import pytest

from gateway.domain.replication import REPLICA_HEADER, parse_replica_header
from gateway.domain.versions import order_from_version_id
from gateway.minio.replication import translate_request
from gateway.operations.multipart.source_version import MINIO_REPLICATION_HEADER
from gateway.s3.errors import S3Error
from tests.support.doubles.s3_requests import request_of

VERSION = "00000000-0000-4000-8000-000000001267"


def order_for_time(time: str) -> int:
    headers = {MINIO_REPLICATION_HEADER: "true", "x-minio-source-mtime": time}
    request = request_of("PUT", f"http://localhost/bucket/key?versionId={VERSION}", headers)
    translate_request(request)
    replica = parse_replica_header(request.headers[REPLICA_HEADER])
    assert replica is not None
    return order_from_version_id(replica.version_id)


@pytest.mark.parametrize(
    "time",
    [
        "2024-05-06T07:08:09.12Z",
        "2024-05-06T09:08:09.12+02:00",
        "2024-05-06T12:53:09.12+05:45",
        "2024-05-05T23:38:09.12-07:30",
    ],
)
def test_a_time_is_the_same_in_every_zone(time: str) -> None:
    assert order_for_time(time) == 1_714_979_289_120_000_000


@pytest.mark.parametrize(
    "time", ["", "2024-05-06T07:08:09", "2024-05-06T07:08:09+24:00", "1969-12-31T23:59:59Z"]
)
def test_invalid_time_is_rejected(time: str) -> None:
    with pytest.raises(S3Error):
        order_for_time(time)
