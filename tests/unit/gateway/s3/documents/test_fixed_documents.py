"""XML bodies of settings with one possible value."""

from collections.abc import Callable

import pytest

from gateway.s3.documents.fixed import (
    enables_acceleration,
    enables_requester_pays,
)
from gateway.s3.errors import ErrorCode, S3Error

PAYER = "<RequestPaymentConfiguration>{}</RequestPaymentConfiguration>"
ACCELERATION = "<AccelerateConfiguration>{}</AccelerateConfiguration>"


@pytest.mark.parametrize(
    ("read", "root", "inside", "expected"),
    [
        (enables_requester_pays, PAYER, "<Payer>BucketOwner</Payer>", False),
        (enables_requester_pays, PAYER, "<Payer>Requester</Payer>", True),
        (enables_acceleration, ACCELERATION, "<Status>Suspended</Status>", False),
        (enables_acceleration, ACCELERATION, "<Status>Enabled</Status>", True),
    ],
)
def test_non_default_setting_is_detected(
    read: Callable[[bytes], bool], root: str, inside: str, expected: bool
) -> None:
    assert read(root.format(inside).encode()) is expected
    namespaced = root.replace(">", ' xmlns="http://s3.amazonaws.com/doc/2006-03-01/">', 1)
    assert read(namespaced.format(inside).encode()) is expected


@pytest.mark.parametrize(
    ("read", "text"),
    [
        (enables_requester_pays, ""),
        (enables_requester_pays, PAYER.format("")),
        (enables_requester_pays, PAYER.format("<Payer>Nobody</Payer>")),
        (enables_requester_pays, PAYER.format("<Payer>Requester</Payer><Other/>")),
        (enables_requester_pays, ACCELERATION.format("")),
        (enables_acceleration, ACCELERATION.format("")),
        (enables_acceleration, ACCELERATION.format("<Status>enabled</Status>")),
        (enables_acceleration, "nonsense"),
    ],
)
def test_invalid_document_is_malformed_xml(read: Callable[[bytes], bool], text: str) -> None:
    with pytest.raises(S3Error) as raised:
        read(text.encode())
    assert raised.value.code is ErrorCode.MALFORMED_XML
