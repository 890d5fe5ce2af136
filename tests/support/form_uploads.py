"""Uploads objects to a running store with signed POST forms."""

import http.client
from collections.abc import Sequence
from typing import Any
from urllib.parse import urlsplit

from tests.support.doubles.post_forms import FORM_TYPE, form, signed_v4
from tests.support.store_process import StoreProcess

Response = tuple[int, dict[str, str], bytes]


def post(
    store: StoreProcess, bucket: str, body: bytes, content_type: str = FORM_TYPE, **headers: str
) -> Response:
    parts = urlsplit(store.endpoint)
    connection = http.client.HTTPConnection(parts.netloc, timeout=60)
    try:
        connection.request("POST", f"/{bucket}", body, {"Content-Type": content_type, **headers})
        response = connection.getresponse()
        response_headers = {name.lower(): value for name, value in response.getheaders()}
        return response.status, response_headers, response.read()
    finally:
        connection.close()


def keys_of(s3: Any) -> tuple[str, str]:
    credentials = s3._request_signer._credentials
    return credentials.access_key, credentials.secret_key


def conditions_of(bucket: str, fields: Sequence[tuple[str, str]]) -> list[Any]:
    return [{"bucket": bucket}, *(["starts-with", f"${name}", ""] for name, _ in fields)]


def upload(
    store: StoreProcess,
    s3: Any,
    bucket: str,
    fields: Sequence[tuple[str, str]],
    data: bytes,
    *more: Any,
    sign: Any = signed_v4,
    **options: Any,
) -> Response:
    signature = sign(*keys_of(s3), [*conditions_of(bucket, fields), *more])
    return post(store, bucket, form([*fields, *signature], data, **options))
