"""Condition keys of S3 requests."""

from datetime import UTC, datetime, timedelta
from typing import Any

import botocore.session
import pytest

from gateway.access.authorization import ANONYMOUS
from gateway.access.condition_keys import RequestConditionKeys
from gateway.domain.policy.operation_inputs import is_input_of
from gateway.iam.registry import ACTIONS
from gateway.operations.registry import OPERATIONS
from gateway.s3.message import Principal, PrincipalSession, S3Request

NOW = datetime(2030, 1, 1, tzinfo=UTC)
NOW_NS = int(NOW.timestamp()) * 1_000_000_000
ROOT = Principal("1" * 12, "a" * 64, "root", "", "AKIA")
ISSUED_MS = NOW_NS // 1_000_000 - 500
SESSION_PRINCIPAL = Principal(
    "1" * 12,
    "a" * 64,
    "root",
    "",
    "ASIA",
    session=PrincipalSession(ROOT.arn, 0, issued_ms=ISSUED_MS),
)


def request_keys(
    *,
    method: str = "PUT",
    query: str = "",
    document: str = "",
    principal: Principal = ROOT,
    action: str = "s3:PutObject",
    operation: str = "PutObject",
    **headers: str,
) -> RequestConditionKeys:
    nothing: Any = None
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    arguments = {query: ""} if query else {}
    request = S3Request(
        *(method, "b", "k", arguments, named, b"/", b"", nothing, ""), document=document.encode()
    )
    return RequestConditionKeys(
        request, principal, "1" * 12, "us-east-1", NOW_NS, action=action, operation=operation
    )


def after(**time: float) -> str:
    return (NOW + timedelta(**time)).strftime("%Y-%m-%dT%H:%M:%SZ")


def test_aws_service_keys_are_false_when_present() -> None:
    assert request_keys().values("aws:principalisawsservice") == ("false",)
    assert request_keys().values("aws:viaawsservice") == ("false",)
    assert request_keys(principal=ANONYMOUS).values("aws:principalisawsservice") is None
    assert request_keys(principal=ANONYMOUS).values("aws:viaawsservice") == ("false",)


def test_session_has_token_issue_time_and_no_mfa() -> None:
    keys = request_keys(principal=SESSION_PRINCIPAL)
    assert keys.values("aws:tokenissuetime") == ("2029-12-31T23:59:59.500Z",)
    assert keys.values("aws:multifactorauthpresent") == ("false",)
    assert request_keys().values("aws:tokenissuetime") is None
    assert request_keys().values("aws:multifactorauthpresent") is None


@pytest.mark.parametrize(
    ("until", "days"),
    [({"days": 10}, "10"), ({"days": 9, "hours": 23}, "10"), ({"days": 10, "seconds": 1}, "11")],
)
def test_retention_is_given_in_remaining_days(until: dict[str, float], days: str) -> None:
    key = "s3:object-lock-remaining-retention-days"
    header = {"x_amz_object_lock_retain_until_date": after(**until)}
    assert request_keys(**header).values(key) == (days,)  # type: ignore[arg-type]
    document = f"<Retention><Mode>GOVERNANCE</Mode><RetainUntilDate>{after(**until)}</RetainUntilDate></Retention>"
    keys = request_keys(
        operation="PutObjectRetention", document=document, action="s3:PutObjectRetention"
    )
    assert keys.values(key) == (days,)
    assert keys.values("s3:object-lock-mode") == ("GOVERNANCE",)
    assert keys.values("s3:object-lock-retain-until-date") is not None


def test_without_retention_there_are_no_days() -> None:
    for keys in (
        request_keys(),
        request_keys(x_amz_object_lock_retain_until_date="soon"),
        request_keys(operation="PutObjectRetention", document="<Retention/>"),
        request_keys(operation="PutObjectRetention", document="no XML"),
    ):
        assert keys.values("s3:object-lock-remaining-retention-days") is None


def test_legal_hold_is_also_read_from_the_body() -> None:
    keys = request_keys(
        operation="PutObjectLegalHold", document="<LegalHold><Status>ON</Status></LegalHold>"
    )
    assert keys.values("s3:object-lock-legal-hold") == ("ON",)
    assert request_keys(operation="PutObjectLegalHold").values("s3:object-lock-legal-hold") is None


def test_object_creation_key_is_false_for_multipart_preparation() -> None:
    key = "s3:objectcreationoperation"
    assert request_keys().values(key) == ("true",)
    assert request_keys(operation="CompleteMultipartUpload", query="partNumber").values(key) == (
        "true",
    )
    assert request_keys(operation="CreateMultipartUpload").values(key) == ("false",)
    assert request_keys(operation="UploadPart").values(key) == ("false",)
    assert request_keys(action="s3:GetObject").values(key) is None


def test_signature_age_depends_on_the_authentication_type() -> None:
    key, signed_at = "s3:signatureage", (NOW - timedelta(minutes=1)).strftime("%Y%m%dT%H%M%SZ")
    in_header = request_keys(authorization="AWS4-HMAC-SHA256 x", x_amz_date=signed_at)
    in_header.request.query["X-Amz-Date"] = signed_at
    assert in_header.values(key) is None
    presigned = request_keys()
    presigned.request.query.update({"X-Amz-Algorithm": "AWS4-HMAC-SHA256", "X-Amz-Date": signed_at})
    assert presigned.values(key) == ("60000",)
    assert request_keys(operation="PostObject", x_amz_date=signed_at).values(key) == ("60000",)
    assert request_keys(authorization="AWS x").values(key) == ("0",)
    assert request_keys(principal=ANONYMOUS).values(key) is None


def test_conditions_see_exactly_the_inputs_that_aws_gives_an_operation() -> None:
    """A new operation fails here until its inputs are declared."""
    session = botocore.session.get_session()
    tested = {
        "s3": ("prefix", "delimiter", "max-keys", "versionId", "x-amz-acl", "x-amz-tagging"),
        "iam": ("PolicyArn", "Tags", "TagKeys"),
    }
    for service, inputs in tested.items():
        model = session.get_service_model(service)
        for name in {*(each.name for each in OPERATIONS), *ACTIONS} & {*model.operation_names}:
            shape = model.operation_model(name).input_shape
            members = shape.members.items() if shape else ()
            taken = {member.serialization.get("name", field) for field, member in members}
            if name == "HeadBucket":  # it may be authorized like a listing
                taken |= {"prefix", "delimiter", "max-keys"}
            for each in inputs:
                assert is_input_of(name, each) == (each in taken), (name, each)
