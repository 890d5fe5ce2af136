"""Uploads objects with aws-chunked encoding inside HTTP chunked encoding."""

import http.client
from collections.abc import Iterator
from urllib.parse import urlsplit

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from tests.support.store_process import StoreProcess


def put_chunked(store: StoreProcess, path: str, data: bytes, checksum: str) -> tuple[int, bytes]:
    """Send a chunked PUT with a CRC32 trailer, and return the response's status and body."""
    pieces = [data[start : start + 65_536] for start in range(0, len(data), 65_536)]

    def body() -> Iterator[bytes]:
        for piece in pieces:
            yield b"%x\r\n%s\r\n" % (len(piece), piece)
        yield b"0\r\nx-amz-checksum-crc32:%s\r\n\r\n" % checksum.encode()

    request = AWSRequest(
        "PUT",
        store.endpoint + path,
        headers={
            "content-encoding": "aws-chunked",
            "x-amz-decoded-content-length": str(len(data)),
            "x-amz-trailer": "x-amz-checksum-crc32",
        },
        data=b"",
    )
    # Makes botocore sign STREAMING-UNSIGNED-PAYLOAD-TRAILER as the payload.
    request.context["checksum"] = {"request_algorithm": {"in": "trailer"}}
    S3SigV4Auth(Credentials(*store.credentials), "s3", "us-east-1").add_auth(request)
    connection = http.client.HTTPConnection(urlsplit(store.endpoint).netloc, timeout=30)
    try:
        headers = {name: str(value) for name, value in request.headers.items()}
        connection.request("PUT", path, body(), headers, encode_chunked=True)
        response = connection.getresponse()
        return response.status, response.read()
    finally:
        connection.close()
