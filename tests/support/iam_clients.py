"""Clients, users and documents for the tests of IAM."""

import functools
import http.client
import json
import threading
import time
from collections.abc import Callable
from functools import cached_property
from typing import Any

import httpx
from botocore.config import Config

from tests.support.aws_session import SESSION
from tests.support.store_process import StoreProcess


def client_of(store: StoreProcess, service: Any, key: str, secret: str, token: str = "") -> Any:
    return SESSION.client(
        service,
        endpoint_url=store.endpoint,
        region_name="us-east-1",
        aws_access_key_id=key,
        aws_secret_access_key=secret,
        aws_session_token=token or None,
        config=Config(retries={"total_max_attempts": 1}, signature_version=None),
    )


PROPAGATION_SECONDS = 0.2
"""The time to wait after an IAM change. Workers normally learn of it within milliseconds."""


class _Propagation:
    """Delays this process's HTTP requests until all workers know of the last IAM change.

    A root user's own IAM calls need not wait, because they read the metadata and not a cache.
    """

    def __init__(self) -> None:
        self._done_at = 0.0
        self._thread = threading.local()

    def before_send(self, event_name: str, **_: Any) -> None:
        self._thread.is_exempt = "Simulate" not in event_name

    def after_call(self, model: Any, **_: Any) -> None:
        if not model.name.startswith(("Get", "List", "Simulate")):
            self._done_at = time.monotonic() + PROPAGATION_SECONDS

    def delay(self, send: Callable[..., Any]) -> Callable[..., Any]:
        """Wrap a function that begins an HTTP request."""

        @functools.wraps(send)
        def send_later(*arguments: Any, **options: Any) -> Any:
            is_exempt, self._thread.is_exempt = getattr(self._thread, "is_exempt", False), False
            if not is_exempt and (seconds := self._done_at - time.monotonic()) > 0:
                time.sleep(seconds)
            return send(*arguments, **options)

        return send_later


_PROPAGATION = _Propagation()
http.client.HTTPConnection.putrequest = _PROPAGATION.delay(http.client.HTTPConnection.putrequest)  # type: ignore[method-assign]
httpx.HTTPTransport.handle_request = _PROPAGATION.delay(httpx.HTTPTransport.handle_request)  # type: ignore[method-assign]


def let_changes_arrive(iam: Any) -> Any:
    """Make other requests wait after each change by a root user's IAM client, and return it."""
    iam.meta.events.register("before-send.iam", _PROPAGATION.before_send)
    iam.meta.events.register("after-call.iam", _PROPAGATION.after_call)
    return iam


class User:
    """A user with an access key."""

    def __init__(self, store: StoreProcess, iam: Any, name: str, path: str = "/") -> None:
        self.name = name
        self.arn: str = iam.create_user(UserName=name, Path=path)["User"]["Arn"]
        key = iam.create_access_key(UserName=name)["AccessKey"]
        self.key, self.secret = key["AccessKeyId"], key["SecretAccessKey"]
        self._store = store

    @cached_property
    def s3(self) -> Any:
        return self._store.client(self.key, self.secret)

    @cached_property
    def iam(self) -> Any:
        return client_of(self._store, "iam", self.key, self.secret)

    @cached_property
    def sts(self) -> Any:
        return client_of(self._store, "sts", self.key, self.secret)


def policy(effect: str, action: str | list[str], resource: str | list[str] = "*") -> str:
    statement = {"Effect": effect, "Action": action, "Resource": resource}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


def trust(*principals: str) -> str:
    statement = {
        "Effect": "Allow",
        "Principal": {"AWS": list(principals)},
        "Action": "sts:AssumeRole",
    }
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


def session_clients(store: StoreProcess, credentials: dict[str, Any]) -> tuple[Any, Any]:
    """S3 and STS clients with temporary credentials."""
    parts = [credentials[name] for name in ("AccessKeyId", "SecretAccessKey", "SessionToken")]
    return client_of(store, "s3", *parts), client_of(store, "sts", *parts)
