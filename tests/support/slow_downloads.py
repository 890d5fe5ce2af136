"""Opens downloads that the caller reads at its own pace, and measures the worker that serves them."""

import re
import socket
import ssl
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from http.client import HTTPResponse
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

MIB = 1 << 20
PART_SIZE_BYTES = 5 * MIB + 1


def memory_mib(pid: int, field: str = "RssAnon") -> int:
    """Return a memory field of a process's status file."""
    found = re.search(rf"{field}:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())
    assert found is not None
    return int(found[1]) // 1024


def upload_objects(s3: Any, data: bytes) -> dict[str, str]:
    """Store the data as a plain and as an encrypted multipart object, and return their URLs."""
    s3.create_bucket(Bucket="downloads")
    s3.put_object(Bucket="downloads", Key="plain", Body=data)
    target = {"Bucket": "downloads", "Key": "encrypted-parts"}
    upload = s3.create_multipart_upload(**target, ServerSideEncryption="AES256")
    target["UploadId"] = upload["UploadId"]
    parts = []
    for number, start in enumerate(range(0, len(data), PART_SIZE_BYTES), 1):
        body = data[start : start + PART_SIZE_BYTES]
        etag = s3.upload_part(**target, PartNumber=number, Body=body)["ETag"]
        parts.append({"PartNumber": number, "ETag": etag})
    s3.complete_multipart_upload(**target, MultipartUpload={"Parts": parts})
    return {
        key: s3.generate_presigned_url("get_object", {"Bucket": "downloads", "Key": key})
        for key in ("plain", "encrypted-parts")
    }


@contextmanager
def open_downloads(
    url: str, count: int, certificate: Path, *, is_slow: bool = True
) -> Iterator[list[HTTPResponse]]:
    """Send `count` requests, and only then read the heads of the responses."""
    target = urlsplit(url)
    tls = ssl.create_default_context(cafile=certificate) if target.scheme == "https" else None
    request = f"GET {target.path}?{target.query} HTTP/1.1\r\nHost: {target.netloc}\r\n\r\n"
    with ExitStack() as stack:
        responses = []
        for _ in range(count):
            connection = stack.enter_context(socket.socket())
            connection.settimeout(100)
            if is_slow:  # the kernel would otherwise receive megabytes on the client's behalf
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 128 << 10)
            connection.connect((target.hostname, target.port))
            if tls is not None:
                connection = tls.wrap_socket(connection, server_hostname=target.hostname)
                stack.enter_context(connection)
            connection.sendall(request.encode())
            responses.append(stack.enter_context(HTTPResponse(connection)))
        for response in responses:
            response.begin()
            assert response.status == 200, response.read()
        yield responses
