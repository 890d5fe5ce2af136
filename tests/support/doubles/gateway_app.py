"""A gateway application over in-memory metadata and nodes."""

from typing import Any

from gateway.context import Context
from gateway.s3.message import S3Request
from tests.support.doubles.metadata_doubles import Rig


def context_of(rig: Rig) -> Context:
    nothing: Any = None
    return Context(rig.metadata, nothing, rig.clock, rig.randomness, "us-east-1")


def s3_request(method: str = "GET", key: str | None = "k", **headers: str) -> S3Request:
    nothing: Any = None
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    return S3Request(method, "bucket", key, {}, named, b"/", b"", nothing, "")
