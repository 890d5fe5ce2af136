"""Bucket settings in the JSON formats of the AWS console, the aws CLI and mc."""

import json
from typing import Any

import pytest

from gateway.s3.documents.cors import parse_cors
from gateway.s3.documents.lifecycle import parse_lifecycle
from ops.console.bucket_settings.documents import document_to_values
from ops.console.bucket_settings.json_formats import parse_setting_document
from ops.console.bucket_settings.schemas import FORM_SCHEMAS
from ops.console.store import ConsoleError

CORS = {"AllowedOrigins": ["https://a.example"], "AllowedMethods": ["GET", "PUT"]}
MC_CORS = {
    "AllowedOrigin": ["https://a.example"],
    "AllowedMethod": ["GET", "PUT"],
    "AllowedHeader": None,
    "ExposeHeader": None,
    "ID": "",
    "MaxAgeSeconds": 0,
}


def xml_of(name: str, document: Any) -> bytes:
    return parse_setting_document(name, json.dumps(document)).text.encode()


@pytest.mark.parametrize(
    "document",
    [
        [CORS],
        {"CORSRules": [CORS]},
        {"CORSConfiguration": {"CORSRules": [CORS]}},
        {"status": "success", "cors": {"XMLNS": "x", "XMLName": {}, "CORSRules": [MC_CORS]}},
    ],
)
def test_cors_formats_give_the_same_rule(document: Any) -> None:
    assert parse_cors(xml_of("cors", document)) == parse_cors(
        b"<CORSConfiguration><CORSRule><AllowedOrigin>https://a.example</AllowedOrigin>"
        b"<AllowedMethod>GET</AllowedMethod><AllowedMethod>PUT</AllowedMethod>"
        b"</CORSRule></CORSConfiguration>"
    )


def test_lifecycle_exports_of_mc_and_the_aws_cli_give_the_same_rules() -> None:
    move = {"Days": 30, "StorageClass": "COLD"}
    tags = [{"Key": "a", "Value": "<1>"}, {"Key": "b", "Value": "2"}]
    filtered = {
        "Status": "Disabled",
        "Filter": {"And": {"Prefix": "p/", "Tags": tags, "ObjectSizeGreaterThan": 5}},
        "Expiration": {"Date": "2030-01-01T00:00:00.000Z"},
    }
    mc = {"Rules": [filtered, {"Status": "Enabled", "Transition": move}]}
    aws = {"Rules": [filtered, {"Status": "Enabled", "Filter": {}, "Transitions": [move]}]}
    first, second = rules = parse_lifecycle(xml_of("lifecycle", aws))
    assert (first["tags"], first["size_above_bytes"]) == ((("a", "<1>"), ("b", "2")), 5)
    assert second["transitions"] == ({"storage_class": "COLD", "days": 30},)
    for document in (mc, {"status": "success", "target": "m/b", "config": mc, "updatedAt": ""}):
        assert parse_lifecycle(xml_of("lifecycle", document)) == rules


def test_lifecycle_keeps_minio_fields_and_the_minimum_size() -> None:
    rule = {
        "Status": "Enabled",
        "Expiration": {"Days": 9, "ExpiredObjectAllVersions": True},
        "DelMarkerExpiration": {"Days": 2},
    }
    document = {"TransitionDefaultMinimumObjectSize": "varies_by_storage_class", "Rules": [rule]}
    text, headers = parse_setting_document("lifecycle", json.dumps(document))
    (parsed,) = parse_lifecycle(text.encode())
    assert (parsed["expire_all_versions"], parsed["marker_days"]) == (True, 2)
    assert headers == {"x-amz-transition-default-minimum-object-size": "varies_by_storage_class"}


@pytest.mark.parametrize(
    ("name", "document", "value"),
    [
        ("tagging", {"TagSet": [{"Key": "team", "Value": "red"}]}, "red"),
        ("website", {"IndexDocument": {"Suffix": "index.html"}}, "index.html"),
        ("logging", {"LoggingEnabled": {"TargetBucket": "logs", "TargetPrefix": ""}}, "logs"),
        ("publicAccessBlock", {"PublicAccessBlockConfiguration": {"BlockPublicAcls": True}}, "true"),
        ("object-lock", {"ObjectLockConfiguration": {"ObjectLockEnabled": "Enabled"}}, "Enabled"),
        ("encryption", {"Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]}, "AES256"),
        ("replication", {"Role": "r", "Rules": [{"Status": "Enabled", "Destination": {"Bucket": "to"}}]}, "to"),
        ("notification", {"QueueConfigurations": [{"QueueArn": "q", "Events": ["s3:ObjectCreated:*"],
          "Filter": {"Key": {"FilterRules": [{"Name": "suffix", "Value": ".jpg"}]}}}]}, ".jpg"),
    ],
)  # fmt: skip
def test_other_settings_convert_to_the_xml_of_their_forms(
    name: str, document: Any, value: str
) -> None:
    values = document_to_values(xml_of(name, document).decode(), FORM_SCHEMAS[name])
    assert values is not None
    assert [value] in [each for row in (values.head, *values.rows) for each in row.values()]


@pytest.mark.parametrize(
    ("name", "text", "expected"),
    [
        ("cors", json.dumps([CORS, {**CORS, "MaxAge": 1}]), 'CORSRules[1]: The field "MaxAge" is not supported here.'),
        ("cors", json.dumps([{**CORS, "Nothing": None}]), 'The field "Nothing"'),
        ("cors", json.dumps({"Bucket": "b", "CORSRules": [CORS]}), 'The field "Bucket"'),
        ("cors", json.dumps({"status": "", "cors": {"CORSRules": [], "More": 1}}), 'The field "More"'),
        ("cors", json.dumps([{**CORS, **MC_CORS}]), "are the same field"),
        ("cors", json.dumps([{**CORS, "AllowedMethods": "GET"}]), "CORSRules[0].AllowedMethods: Expected a list"),
        ("cors", json.dumps([{**CORS, "MaxAgeSeconds": True}]), "Expected a whole number"),
        ("cors", '[{"AllowedOrigins": ["*"]}]', 'The field "AllowedMethods" is missing.'),
        ("cors", '[\n{"ID": "a",}]', "Line 2, column 11"),
        ("lifecycle", '{"rules": []}', 'Did you mean "Rules"?'),
        ("lifecycle", '{"TransitionDefaultMinimumObjectSize": "a\\nb"}', "Expected one of"),
        ("lifecycle", '[{"Status": "enabled"}]', 'Rules[0].Status: Expected one of'),
        ("website", "[]", "Expected a JSON object"),
        pytest.param("cors", "[" * 500_000, "nested", id="deep"),
    ],
)  # fmt: skip
def test_mistakes_are_rejected_by_name(name: str, text: str, expected: str) -> None:
    with pytest.raises(ConsoleError) as caught:
        parse_setting_document(name, text)
    assert expected in str(caught.value)


def test_xml_that_was_saved_as_utf_16_loses_its_declaration() -> None:
    text = '\ufeff<?xml version="1.0" encoding="utf-16"?>\r\n<Tagging/>\r\n'
    assert parse_setting_document("tagging", text).text == "\n<Tagging/>"


def test_null_never_removes_a_condition_or_a_limit() -> None:
    expire = {"Status": "Enabled", "Expiration": {"Days": 1}}
    replicate = {"Status": "Enabled", "Destination": {"Bucket": "arn"}}
    notify = {"QueueArn": "arn", "Events": ["s3:ObjectCreated:*"]}
    tags = [{"Key": "a", "Value": "b"}]
    filters = (None, {"Prefix": None}, {"Tag": None}, {"And": {"Prefix": None, "Tags": tags}})
    versions = {"NoncurrentDays": 1, "NewerNoncurrentVersions": None}
    cases = [
        *(("lifecycle", [{**expire, "Filter": each}]) for each in filters),
        ("lifecycle", [{**expire, "Prefix": None}]),
        ("lifecycle", [{**expire, "Filter": {"ObjectSizeGreaterThan": None}}]),
        ("lifecycle", [{**expire, "Expiration": {"Days": None}}]),
        ("lifecycle", [{**expire, "NoncurrentVersionExpiration": versions}]),
        *(("replication", {"Role": "", "Rules": [{**replicate, "Filter": f}]}) for f in filters),
        ("notification", {"QueueConfigurations": [{**notify, "Filter": {"Key": None}}]}),
        ("notification", {"QueueConfigurations": None}),
        ("website", {"RoutingRules": [{"Condition": None, "Redirect": {"HostName": "a"}}]}),
        ("publicAccessBlock", {"BlockPublicAcls": None}),
        ("object-lock", {"ObjectLockEnabled": "Enabled", "Rule": None}),
    ]
    for name, document in cases:
        with pytest.raises(ConsoleError, match="not null"):
            xml_of(name, document)
    harmless = {**expire, "ID": None, "Transitions": None}
    assert xml_of("lifecycle", [harmless]) == xml_of("lifecycle", [expire])
