"""Documents of settings, and the forms that stand for them."""

import re

import pytest

from ops.console.documents import Fields, document_of, fields_of
from ops.console.responses import setting_in
from ops.console.setting_forms import SHAPES, audience_of, field_blamed, policy_for, typed

DOCUMENTS = {
    "lifecycle": "<Rule><ID>a</ID><Filter><Prefix>logs/</Prefix></Filter><Expiration><Days>30</Days>"
    "</Expiration><Status>Enabled</Status></Rule>",
    "cors": "<CORSRule><AllowedOrigin>https://a</AllowedOrigin><AllowedOrigin>https://b</AllowedOrigin>"
    "<AllowedMethod>GET</AllowedMethod></CORSRule>",
    "encryption": "<Rule><ApplyServerSideEncryptionByDefault><SSEAlgorithm>AES256</SSEAlgorithm>"
    "</ApplyServerSideEncryptionByDefault><BucketKeyEnabled>false</BucketKeyEnabled></Rule>",
    "website": "<IndexDocument><Suffix>index.html</Suffix></IndexDocument>",
    "tagging": "<TagSet><Tag><Key>a</Key><Value></Value></Tag><Tag><Key>b</Key><Value>&lt;</Value></Tag>"
    "</TagSet>",
    "object-lock": "<ObjectLockEnabled>Enabled</ObjectLockEnabled>",
    "notification": "<QueueConfiguration><Id>1</Id><Queue>arn:aws:sqs:::q</Queue>"
    "<Event>s3:ObjectCreated:*</Event><Filter><S3Key><FilterRule><Name>suffix</Name>"
    "<Value>.jpg</Value></FilterRule></S3Key></Filter></QueueConfiguration>",
    "logging": "<LoggingEnabled><TargetBucket>logs</TargetBucket><TargetPrefix></TargetPrefix>"
    "</LoggingEnabled>",
}


@pytest.mark.parametrize("name", DOCUMENTS)
def test_a_form_gives_the_document_that_it_was_made_of(name: str) -> None:
    shape = SHAPES[name]
    text = f"<{shape.root}>{DOCUMENTS[name]}</{shape.root}>"
    fields = fields_of(text, shape)
    assert fields is not None
    made = document_of(fields, shape)
    assert made.partition("?>")[2].strip().partition(">")[2] == text.partition(">")[2]


@pytest.mark.parametrize(
    ("name", "inside"),
    [
        ("lifecycle", "<Rule><Filter><And><Prefix>a</Prefix></And></Filter></Rule>"),
        ("lifecycle", "<Rule><Expiration><Days>1</Days><Days>2</Days></Expiration></Rule>"),
        ("encryption", "<Rule><A><B>c</B></A></Rule>"),
        (
            "notification",
            "<QueueConfiguration><Event>s3:Replication:*</Event></QueueConfiguration>",
        ),
    ],
)
def test_what_a_form_cannot_show_stays_a_document(name: str, inside: str) -> None:
    shape = SHAPES[name]
    assert fields_of(f"<{shape.root}>{inside}</{shape.root}>", shape) is None
    assert fields_of("no document", shape) is None


def test_empty_rows_and_those_to_remove_are_left_out() -> None:
    shape = SHAPES["lifecycle"]
    form = {
        "1:ID": ["gone"], "1:remove": ["on"],
        "2:Expiration.Days": ["7"],
        "3:ID": [""], "3:Status": ["on"],
        "bucket": ["b"], "x:y": ["z"],
    }  # fmt: skip
    fields = typed(form, shape)
    made = document_of(fields, shape)
    assert made.count("<Rule>") == 1
    assert "<Filter><Prefix></Prefix></Filter>" in made
    assert "<Status>Disabled</Status>" in made
    assert document_of(Fields({}, ()), shape) == ""
    assert "Enabled" in document_of(Fields({}, ()), SHAPES["object-lock"])


@pytest.mark.parametrize(
    ("name", "inside"),
    [
        ("lifecycle", "<Rule><Filter><Prefix>IMG </Prefix></Filter></Rule>"),
        ("lifecycle", "<Rule><Filter><Prefix> </Prefix></Filter></Rule>"),
        ("tagging", "<TagSet><Tag><Key> a</Key><Value>b </Value></Tag></TagSet>"),
        (
            "notification",
            "<QueueConfiguration><Filter><S3Key><FilterRule><Name>prefix</Name><Value>IMG </Value>"
            "</FilterRule></S3Key></Filter></QueueConfiguration>",
        ),
    ],
)
def test_names_keep_the_blanks_at_their_ends(name: str, inside: str) -> None:
    """Forms leave blanks out that are typed by mistake. Here a rule would then delete more files."""
    shape = SHAPES[name]
    stored = setting_in(f"<{shape.root}>{inside}</{shape.root}>".encode())
    assert inside in re.sub(r"\n *", "", stored)
    assert fields_of(stored, shape) is None


def test_errors_find_their_field() -> None:
    fields = SHAPES["lifecycle"].rows
    message = "'Days' for Expiration action must be a positive integer"
    assert field_blamed(message, fields, {}) == "Expiration.Days"
    assert field_blamed("No bucket logs-2", fields, {"ID": ["logs-2"]}) == "ID"
    assert field_blamed("Try again.", fields, {"ID": ["x"]}) == ""


def test_choices_of_who_may_read_are_policies() -> None:
    for audience in ("nobody", "read", "list"):
        assert audience_of("b", policy_for("b", audience)) == audience
    assert policy_for("b", "") == "", "what nobody chose lets nobody in"
    assert audience_of("b", '{"Statement": []}') == "own"
