"""Calls the admin API with any credentials, and creates named administrators."""

import hashlib
import json
from collections.abc import Mapping, Sequence

import httpx

from gateway.s3.signing import SigningCredentials, authorization_header
from ops.cli.admin.client import REGION, signature_timestamp
from tests.support.store_process import StoreProcess


def send_as(
    store: StoreProcess, credentials: Sequence[str], method: str, path: str, document: object = None
) -> httpx.Response:
    """Send a request with an access key, a secret key and optionally a session token."""
    body = b"" if document is None else json.dumps(document).encode()
    headers = {
        "host": store.admin_url.partition("://")[2],
        "content-type": "application/json",
        "x-amz-date": signature_timestamp(),
        "x-amz-content-sha256": hashlib.sha256(body).hexdigest(),
    }
    if len(credentials) > 2:
        headers["x-amz-security-token"] = credentials[2]
    signing = SigningCredentials(credentials[0], credentials[1], REGION)
    headers["authorization"] = authorization_header(signing, method, path, headers)
    url = store.admin_url + path
    return httpx.request(method, url, content=body, headers=headers, trust_env=False, timeout=60)


def rights_of(store: StoreProcess, credentials: Sequence[str]) -> str:
    """Return "administrator", "observer", or the reason why the credentials are rejected."""
    response = send_as(store, credentials, "GET", "/api/v1/caller").json()
    return str(response.get("rights") or response["reason"])


def credentials_in(result: Mapping[str, str]) -> tuple[str, ...]:
    names = ("AccessKeyId", "SecretAccessKey", "SessionToken")
    return tuple(result[name] for name in names if name in result)


def create_user_key(store: StoreProcess, user: str, *options: str) -> tuple[str, ...]:
    (key,) = store.admin("access-key", "create", "--user", user, *options)
    return credentials_in(key)


def create_administrator(store: StoreProcess, user: str, *options: str) -> tuple[str, ...]:
    """Create a user with a grant but no policy, and return its key."""
    store.admin("user", "create", user)
    store.admin("administrator", "add", "--user", user, *options)
    return create_user_key(store, user)
