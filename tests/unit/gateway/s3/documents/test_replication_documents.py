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


def older(inside: str = "", *, name: str = "one", to: str = "") -> str:
    """Return a V1 rule, which has a top-level Prefix."""
    return f"<Rule><ID>{name}</ID><Prefix>a/</Prefix>{ON}{inside}{TO.format(to)}</Rule>"


def newer(chosen: str = "", *, name: str = "one", priority: int = 1, markers: str = MARKERS) -> str:
    """Return a V2 rule, which has a Filter."""
    return (
        f"<Rule><ID>{name}</ID><Priority>{priority}</Priority><Filter>{chosen}</Filter>{ON}"
        f"{TO.format('')}{markers}</Rule>"
    )


def shown(document: str) -> str:
    """Parse the document and render its rules as XML again."""
    _, rules = parse_replication(ROOT.format(document).encode())
    return "".join(rule_element(asdict(ReplicationRule(**rule))) for rule in rules)


@pytest.mark.parametrize(
    "rules",
    [
        older(),
        older().replace("a/", "").replace(ON, OFF),
        older(to="<Account>123456789012</Account><StorageClass>STANDARD_IA</StorageClass>"),
        newer(),
        newer(priority=0, markers=MARKERS.replace("Disabled", "Enabled")),
        newer("<Prefix></Prefix>"),
        newer("<Prefix>&lt;a&gt;/</Prefix>"),
        newer(TAG),
        newer(f"<And>{TAG}{OTHER}</And>"),
        newer(f"<And><Prefix></Prefix>{TAG}</And>"),
        newer(TAG) + newer(name="two", priority=2) + newer(name="three", priority=2**31 - 1),
        older(f"<ExistingObjectReplication>{OFF}</ExistingObjectReplication>"),
        older(f"<ExistingObjectReplication>{ON}</ExistingObjectReplication>"),
        older(CRITERIA.format(f"<ReplicaModifications>{OFF}</ReplicaModifications>")),
        older(
            CRITERIA.format(
                f"<SseKmsEncryptedObjects>{OFF}</SseKmsEncryptedObjects>"
                f"<ReplicaModifications>{OFF}</ReplicaModifications>"
            ),
            to=f"<ReplicationTime>{OFF}<Time><Minutes>15</Minutes></Time></ReplicationTime>"
            f"<Metrics>{OFF}</Metrics>",
        ),
        older(to=f"<Metrics>{OFF}<EventThreshold><Minutes>15</Minutes></EventThreshold></Metrics>"),
    ],
)
def test_rules_round_trip(rules: str) -> None:
    assert shown(rules) == rules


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
    rules = older().replace("<ID>one</ID>", "") + older().replace("<ID>one</ID>", "<ID/>")
    assert [rule["id"] for rule in parse_replication(ROOT.format(rules).encode())[1]] == ["", ""]


def refusal(document: str) -> S3Error:
    with pytest.raises(S3Error) as refused:
        parse_replication(document.encode())
    return refused.value


@pytest.mark.parametrize(
    "document",
    [
        ROOT.format(""),
        ROOT.format("<Other/>"),
        ROOT.format("<Rule/>"),
        ROOT.format(older() + "<Role>s</Role>"),
        ROOT.format("".join(older(name=str(number)) for number in range(1001))),
        ROOT.format(older()).replace("<Role>r</Role>", ""),
        ROOT.format(older().replace("Enabled", "On")),
        ROOT.format(older().replace(ON, "")),
        ROOT.format(older().replace("<Prefix>a/</Prefix>", "")),
        ROOT.format(older("<Filter/>")),
        ROOT.format(older().replace(TO.format(""), "")),
        ROOT.format(older().replace("<Bucket>arn</Bucket>", "")),
        ROOT.format(older(to="<StorageClass>GOOD AND CHEAP</StorageClass>")),
        ROOT.format(older(to="<Account/>")),
        ROOT.format(older("<ExistingObjectReplication/>")),
        ROOT.format(older(to=f"<Metrics>{OFF}<EventThreshold/></Metrics>")),
        ROOT.format(newer("<Other/>")),
        ROOT.format(newer(f"<Prefix/>{TAG}")),
        ROOT.format(newer(f"<And>{TAG}</And>")),
        ROOT.format(newer(f"<And>{TAG}<Other/></And>")),
        ROOT.format(newer("<And><Prefix>a</Prefix><Prefix>b</Prefix></And>")),
        ROOT.format(newer("<Tag><Key>k</Key></Tag>")),
        ROOT.format(newer(priority=-1)),
        ROOT.format(newer(priority=2**31)),
        ROOT.format(newer(markers="<DeleteMarkerReplication/>")),
    ],
)
def test_malformed_document_is_rejected(document: str) -> None:
    assert refusal(document).code is ErrorCode.MALFORMED_XML


@pytest.mark.parametrize(
    ("rules", "code", "said"),
    [
        (older() * 2, ErrorCode.INVALID_ARGUMENT, "Rule Id must be unique"),
        (older(name="i" * 256), ErrorCode.INVALID_ARGUMENT, "Rule Id cannot be greater than 255"),
        (older().replace("a/", "a" * 1025), ErrorCode.INVALID_ARGUMENT, "prefix"),
        (newer() + newer(name="two"), ErrorCode.INVALID_REQUEST, "Found duplicate priority 1."),
        (
            newer(markers="").replace("<Priority>1</Priority>", ""),
            ErrorCode.INVALID_REQUEST,
            "Priority must be specified for this version",
        ),
        (
            newer(markers=""),
            ErrorCode.INVALID_REQUEST,
            "DeleteMarkerReplication must be specified for this version",
        ),
        (
            older("<Priority>1</Priority>"),
            ErrorCode.INVALID_REQUEST,
            "Priority cannot be used for this version",
        ),
        (
            older(MARKERS),
            ErrorCode.INVALID_REQUEST,
            "DeleteMarkerReplication cannot be used for this version",
        ),
        (
            newer(TAG, markers=MARKERS.replace("Disabled", "Enabled")),
            ErrorCode.INVALID_REQUEST,
            "Delete marker replication is not supported if any Tag filter is specified.",
        ),
        (newer(f"<And>{TAG}{TAG}</And>"), ErrorCode.INVALID_REQUEST, "Duplicate Tag Keys"),
        (older(CRITERIA.format("")), ErrorCode.INVALID_REQUEST, "SourceSelectionCriteria"),
    ],
)
def test_invalid_rules_are_rejected(rules: str, code: ErrorCode, said: str) -> None:
    refused = refusal(ROOT.format(rules))
    assert refused.code is code
    assert said in refused.message


def test_empty_role_is_rejected() -> None:
    refused = refusal(ROOT.format(older()).replace("<Role>r</Role>", "<Role/>"))
    assert refused.code is ErrorCode.INVALID_ARGUMENT


@pytest.mark.parametrize(
    ("name", "rule"),
    [
        *(
            (name, older(CRITERIA.format(f"<{name}>{ON}</{name}>")))
            for name in ("SseKmsEncryptedObjects", "ReplicaModifications")
        ),
        *(
            (name, older(to=f"<{name}>{inside}</{name}>"))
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
    refused = refusal(ROOT.format(rule))
    assert refused.code is ErrorCode.NOT_IMPLEMENTED
    assert name in refused.message
