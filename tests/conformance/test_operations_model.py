"""Compare the operation registry with the service model from which the SDKs are generated."""

import re

import pytest
from botocore.session import get_session

from gateway.domain.access import EXISTING_OBJECT_ACTIONS
from gateway.operation import ResourceKind, RouteMatch
from gateway.operations.registry import OPERATIONS
from gateway.operations.unsupported import UNSUPPORTED, UnsupportedOperation
from tests.support.s3_model import ALIASES, OTHER_ENDPOINT_OPERATIONS

MODEL = get_session().get_service_model("s3")
NOT_IN_THE_MODEL = {
    "PostObject",
    "ListenNotification",
    "ListenBucketNotification",
    "PutObjectExtract",
    "ListBucketChanges",
}
"""Browsers send the first operation, MinIO's clients the next three, and the last is Ostraka's."""


def implemented_routes() -> dict[str, RouteMatch]:
    return {
        operation.name: operation.match
        for operation in OPERATIONS
        if operation.name not in NOT_IN_THE_MODEL
    }


def model_match(name: str) -> tuple[str, ResourceKind, set[str]]:
    """Return the method, resource kind and subresources of an operation in the model."""
    http = MODEL.operation_model(name).http
    path, _, query = re.sub(r"\{[^}]*\}", "x", http["requestUri"]).partition("?")
    depth = len([piece for piece in path.split("/") if piece])
    resource = (ResourceKind.SERVICE, ResourceKind.BUCKET, ResourceKind.OBJECT)[depth]
    return http["method"], resource, {part for part in query.split("&") if part}


def required_arguments(name: str) -> set[str]:
    shape = MODEL.operation_model(name).input_shape
    if shape is None:
        return set()
    return {
        member.serialization["name"]
        for key, member in shape.members.items()
        if key in shape.required_members and member.serialization.get("location") == "querystring"
    }


def test_every_operation_is_implemented_or_listed_as_unsupported() -> None:
    rows = {row.name for row in UNSUPPORTED}
    names = set(MODEL.operation_names) - OTHER_ENDPOINT_OPERATIONS - set(ALIASES)
    assert names - rows - set(implemented_routes()) == set()
    assert rows - names == set(), "rows that S3 does not have"
    assert set(ALIASES.values()) <= rows | set(implemented_routes())


def test_no_operation_is_both_implemented_and_unsupported() -> None:
    assert {row.name for row in UNSUPPORTED} & set(implemented_routes()) == set()


@pytest.mark.parametrize("row", UNSUPPORTED, ids=lambda row: row.name)
def test_unsupported_routes_match_the_model(row: UnsupportedOperation) -> None:
    method, resource, query = model_match(row.name)
    assert (row.match.method, row.match.resource) == (method, resource)
    assert set(row.match.query) & {part.partition("=")[0] for part in query}
    assert set(row.match.query) <= {p.partition("=")[0] for p in query} | required_arguments(
        row.name
    )


def test_implemented_routes_match_the_model() -> None:
    for name, match in implemented_routes().items():
        method, resource, query = model_match(name)
        assert (match.method, match.resource) == (method, resource), name
        required = query | required_arguments(name)
        # The operation itself reports a missing ID, because no other route matches the request.
        assert set(match.query) | (required & {"id"}) == required, name


def test_existing_object_actions_are_complete() -> None:
    """`EXISTING_OBJECT_ACTIONS` lists every action that requires the object to exist."""
    creating_or_deleting = {
        *("s3:PutObject", "s3:DeleteObject"),
        *("s3:AbortMultipartUpload", "s3:ListMultipartUploadParts"),
    }
    actions = {row.permission for row in OPERATIONS if row.match.resource is ResourceKind.OBJECT}
    assert actions - EXISTING_OBJECT_ACTIONS - creating_or_deleting == set()
