"""The XML body of PutBucketReplication."""

import pytest
from msgspec.structs import asdict

from gateway.domain.replication import ReplicationRule
from gateway.s3.documents.replication import parse_replication, rule_element
from gateway.s3.errors import ErrorCode, S3Error

ROOT = "<ReplicationConfiguration><Role>r</Role>{}</ReplicationConfiguration>"
ON, OFF = "<Status>Enabled</Status>", "<Status>Disabled</Status>"
TO = "<Destination><Bucket>arn</Bucket>{}</Destination>"
TAG = "<Tag><Key>k</Key><Value>v</Value></Tag>"
OTHER = "<Tag><Key>l</Key><Value></Value></Tag>"
MARKERS = f"<DeleteMarkerReplication>{OFF}</DeleteMarkerReplication>"
CRITERIA = "<SourceSelectionCriteria>{}</SourceSelectionCriteria>"


def v1_rule(inside: str = "", *, name: str = "one", to: str = "") -> str:
    """Return a V1 rule, which has a top-level Prefix."""
    return f"<Rule><ID>{name}</ID><Prefix>a/</Prefix>{ON}{inside}{TO.format(to)}</Rule>"


def v2_rule(
    chosen: str = "", *, name: str = "one", priority: int = 1, markers: str = MARKERS
) -> str:
    """Return a V2 rule, which has a Filter."""
    return (
        f"<Rule><ID>{name}</ID><Priority>{priority}</Priority><Filter>{chosen}</Filter>{ON}"
        f"{TO.format('')}{markers}</Rule>"
    )


def round_trip(document: str) -> str:
    """Parse the document and render its rules as XML again."""
    _, rules = parse_replication(ROOT.format(document).encode())
    return "".join(rule_element(asdict(ReplicationRule(**rule))) for rule in rules)


@pytest.mark.parametrize(
    "rules",
    [
        v1_rule(),
        v1_rule().replace("a/", "").replace(ON, OFF),
        v1_rule(to="<Account>123456789012</Account><StorageClass>STANDARD_IA</StorageClass>"),
        v2_rule(),
        v2_rule(priority=0, markers=MARKERS.replace("Disabled", "Enabled")),
        v2_rule("<Prefix></Prefix>"),
        v2_rule("<Prefix>&lt;a&gt;/</Prefix>"),
        v2_rule(TAG),
        v2_rule(f"<And>{TAG}{OTHER}</And>"),
        v2_rule(f"<And><Prefix></Prefix>{TAG}</And>"),
        v2_rule(TAG) + v2_rule(name="two", priority=2) + v2_rule(name="three", priority=2**31 - 1),
        v1_rule(f"<ExistingObjectReplication>{OFF}</ExistingObjectReplication>"),
        v1_rule(f"<ExistingObjectReplication>{ON}</ExistingObjectReplication>"),
        v1_rule(CRITERIA.format(f"<ReplicaModifications>{OFF}</ReplicaModifications>")),
        v1_rule(
            CRITERIA.format(
                f"<SseKmsEncryptedObjects>{OFF}</SseKmsEncryptedObjects>"
                f"<ReplicaModifications>{OFF}</ReplicaModifications>"
            ),
            to=f"<ReplicationTime>{OFF}<Time><Minutes>15</Minutes></Time></ReplicationTime>"
            f"<Metrics>{OFF}</Metrics>",
        ),
        v1_rule(
            to=f"<Metrics>{OFF}<EventThreshold><Minutes>15</Minutes></EventThreshold></Metrics>"
        ),
    ],
)
def test_rules_round_trip(rules: str) -> None:
    assert round_trip(rules) == rules


def test_document_from_terraform_is_parsed() -> None:
    document = (
        '<ReplicationConfiguration xmlns="http://s3.amazonaws.com/doc/2006-03-01/">'
        "<Role>arn:aws:iam::123456789012:role/replication</Role><Rule><DeleteMarkerReplication>"
        "<Status>Enabled</Status></DeleteMarkerReplication><Destination><Bucket>arn:aws:s3:::far/b"
        "</Bucket><StorageClass>STANDARD</StorageClass></Destination><Filter><Prefix></Prefix>"
        "</Filter><ID>all</ID><Priority>0</Priority><Status>Enabled</Status></Rule>"
        "</ReplicationConfiguration>"
    )
    role, (rule,) = parse_replication(document.encode())
    assert role == "arn:aws:iam::123456789012:role/replication"
    assert ReplicationRule(**rule) == ReplicationRule(
        id="all",
        is_enabled=True,
        arn="arn:aws:s3:::far/b",
        priority=0,
        prefix="",
        replicates_markers=True,
        storage_class="STANDARD",
    )


def test_rules_need_no_ids() -> None:
    rules = v1_rule().replace("<ID>one</ID>", "") + v1_rule().replace("<ID>one</ID>", "<ID/>")
    assert [rule["id"] for rule in parse_replication(ROOT.format(rules).encode())[1]] == ["", ""]


def parse_error(document: str) -> S3Error:
    with pytest.raises(S3Error) as error:
        parse_replication(document.encode())
    return error.value


@pytest.mark.parametrize(
    "document",
    [
        ROOT.format(""),
        ROOT.format("<Other/>"),
        ROOT.format("<Rule/>"),
        ROOT.format(v1_rule() + "<Role>s</Role>"),
        ROOT.format("".join(v1_rule(name=str(number)) for number in range(1001))),
        ROOT.format(v1_rule()).replace("<Role>r</Role>", ""),
        ROOT.format(v1_rule().replace("Enabled", "On")),
        ROOT.format(v1_rule().replace(ON, "")),
        ROOT.format(v1_rule().replace("<Prefix>a/</Prefix>", "")),
        ROOT.format(v1_rule("<Filter/>")),
        ROOT.format(v1_rule().replace(TO.format(""), "")),
        ROOT.format(v1_rule().replace("<Bucket>arn</Bucket>", "")),
        ROOT.format(v1_rule(to="<StorageClass>GOOD AND CHEAP</StorageClass>")),
        ROOT.format(v1_rule(to="<Account/>")),
        ROOT.format(v1_rule("<ExistingObjectReplication/>")),
        ROOT.format(v1_rule(to=f"<Metrics>{OFF}<EventThreshold/></Metrics>")),
        ROOT.format(v2_rule("<Other/>")),
        ROOT.format(v2_rule(f"<Prefix/>{TAG}")),
        ROOT.format(v2_rule(f"<And>{TAG}</And>")),
        ROOT.format(v2_rule(f"<And>{TAG}<Other/></And>")),
        ROOT.format(v2_rule("<And><Prefix>a</Prefix><Prefix>b</Prefix></And>")),
        ROOT.format(v2_rule("<Tag><Key>k</Key></Tag>")),
        ROOT.format(v2_rule(priority=-1)),
        ROOT.format(v2_rule(priority=2**31)),
        ROOT.format(v2_rule(markers="<DeleteMarkerReplication/>")),
    ],
)
def test_malformed_document_is_rejected(document: str) -> None:
    assert parse_error(document).code is ErrorCode.MALFORMED_XML


@pytest.mark.parametrize(
    ("rules", "code", "message"),
    [
        (v1_rule() * 2, ErrorCode.INVALID_ARGUMENT, "Rule Id must be unique"),
        (v1_rule(name="i" * 256), ErrorCode.INVALID_ARGUMENT, "Rule Id cannot be greater than 255"),
        (v1_rule().replace("a/", "a" * 1025), ErrorCode.INVALID_ARGUMENT, "prefix"),
        (v2_rule() + v2_rule(name="two"), ErrorCode.INVALID_REQUEST, "Found duplicate priority 1."),
        (
            v2_rule(markers="").replace("<Priority>1</Priority>", ""),
            ErrorCode.INVALID_REQUEST,
            "Priority must be specified for this version",
        ),
        (
            v2_rule(markers=""),
            ErrorCode.INVALID_REQUEST,
            "DeleteMarkerReplication must be specified for this version",
        ),
        (
            v1_rule("<Priority>1</Priority>"),
            ErrorCode.INVALID_REQUEST,
            "Priority cannot be used for this version",
        ),
        (
            v1_rule(MARKERS),
            ErrorCode.INVALID_REQUEST,
            "DeleteMarkerReplication cannot be used for this version",
        ),
        (
            v2_rule(TAG, markers=MARKERS.replace("Disabled", "Enabled")),
            ErrorCode.INVALID_REQUEST,
            "Delete marker replication is not supported if any Tag filter is specified.",
        ),
        (v2_rule(f"<And>{TAG}{TAG}</And>"), ErrorCode.INVALID_REQUEST, "Duplicate Tag Keys"),
        (v1_rule(CRITERIA.format("")), ErrorCode.INVALID_REQUEST, "SourceSelectionCriteria"),
    ],
)
def test_invalid_rules_are_rejected(rules: str, code: ErrorCode, message: str) -> None:
    error = parse_error(ROOT.format(rules))
    assert error.code is code
    assert message in error.message


def test_empty_role_is_rejected() -> None:
    error = parse_error(ROOT.format(v1_rule()).replace("<Role>r</Role>", "<Role/>"))
    assert error.code is ErrorCode.INVALID_ARGUMENT


@pytest.mark.parametrize(
    ("name", "rule"),
    [
        *(
            (name, v1_rule(CRITERIA.format(f"<{name}>{ON}</{name}>")))
            for name in ("SseKmsEncryptedObjects", "ReplicaModifications")
        ),
        *(
            (name, v1_rule(to=f"<{name}>{inside}</{name}>"))
            for name, inside in (
                ("ReplicationTime", f"{ON}<Time><Minutes>15</Minutes></Time>"),
                ("Metrics", ON),
                ("EncryptionConfiguration", "<ReplicaKmsKeyID>k</ReplicaKmsKeyID>"),
                ("AccessControlTranslation", "<Owner>Destination</Owner>"),
            )
        ),
    ],
)
def test_unsupported_elements_are_rejected(name: str, rule: str) -> None:
    error = parse_error(ROOT.format(rule))
    assert error.code is ErrorCode.NOT_IMPLEMENTED
    assert name in error.message
