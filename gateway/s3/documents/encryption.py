"""Parses the XML bodies of PutBucketEncryption and UpdateObjectEncryption."""

from typing import Final, NamedTuple

from lxml import etree

from gateway.s3.elements import (
    child_texts_by_name,
    children_of,
    malformed_xml,
    name_of,
    parse_boolean,
    parse_document,
    text_of,
)

_DEFAULT_ENCRYPTION_ELEMENT: Final = "ApplyServerSideEncryptionByDefault"
_BUCKET_KEY_ELEMENT: Final = "BucketKeyEnabled"
_BLOCKED_TYPES_ELEMENT: Final = "BlockedEncryptionTypes"
_RULE_ELEMENTS: Final = (_DEFAULT_ENCRYPTION_ELEMENT, _BUCKET_KEY_ELEMENT, _BLOCKED_TYPES_ELEMENT)
_BLOCKED_TYPE_VALUES: Final = frozenset({"NONE", "SSE-C"})
_KMS: Final = "SSE-KMS"


class EncryptionRuleDocument(NamedTuple):
    """The rule in a PutBucketEncryption body. Omitted fields are empty."""

    algorithm: str = ""
    key_id: str = ""
    bucket_key: bool = False
    blocked: tuple[str, ...] = ()


class EncryptionUpdate(NamedTuple):
    """The encryption settings in an UpdateObjectEncryption body. Omitted fields are empty."""

    type: str
    key_arn: str = ""
    bucket_key: str = ""


def parse_encryption_update(text: bytes) -> EncryptionUpdate:
    """Parse an ObjectEncryption document. Only SSE-KMS settings are read. Raises MalformedXML."""
    forms = list(parse_document(text, "ObjectEncryption"))
    if len(forms) != 1:
        raise malformed_xml("an ObjectEncryption must specify exactly one type")
    if name_of(forms[0]) != _KMS:
        return EncryptionUpdate(name_of(forms[0]))
    texts = child_texts_by_name(forms[0], ("KMSKeyArn", "BucketKeyEnabled"))
    arn, bucket_key = texts.get("KMSKeyArn", ""), texts.get("BucketKeyEnabled", "")
    return EncryptionUpdate(_KMS, arn.strip(), bucket_key.strip())


def parse_encryption(text: bytes) -> EncryptionRuleDocument:
    """Parse a ServerSideEncryptionConfiguration, which must have exactly one nonempty rule."""
    rules = list(parse_document(text, "ServerSideEncryptionConfiguration"))
    if len(rules) != 1 or name_of(rules[0]) != "Rule" or not len(rules[0]):
        raise malformed_xml("a ServerSideEncryptionConfiguration must contain one nonempty Rule")
    parts = children_of(rules[0], _RULE_ELEMENTS)
    rule = EncryptionRuleDocument()
    if _DEFAULT_ENCRYPTION_ELEMENT in parts:
        algorithm, key_id = _parse_default_encryption(parts[_DEFAULT_ENCRYPTION_ELEMENT])
        rule = rule._replace(algorithm=algorithm, key_id=key_id)
    if _BUCKET_KEY_ELEMENT in parts:
        rule = rule._replace(bucket_key=parse_boolean(text_of(parts[_BUCKET_KEY_ELEMENT])))
    if _BLOCKED_TYPES_ELEMENT in parts:
        rule = rule._replace(blocked=_parse_blocked_types(parts[_BLOCKED_TYPES_ELEMENT]))
    return rule


def _parse_default_encryption(parent: etree._Element) -> tuple[str, str]:
    texts = child_texts_by_name(parent, ("SSEAlgorithm", "KMSMasterKeyID"))
    algorithm = texts.get("SSEAlgorithm", "").strip()
    if not algorithm:
        raise malformed_xml(f"{_DEFAULT_ENCRYPTION_ELEMENT} must contain an SSEAlgorithm")
    return algorithm, texts.get("KMSMasterKeyID", "").strip()


def _parse_blocked_types(parent: etree._Element) -> tuple[str, ...]:
    if any(name_of(child) != "EncryptionType" for child in parent):
        raise malformed_xml(f"{_BLOCKED_TYPES_ELEMENT} may contain only EncryptionType elements")
    types = {text_of(child).strip() for child in parent}
    if len(types) != 1 or not types <= _BLOCKED_TYPE_VALUES:
        raise malformed_xml(
            f"EncryptionType must be one of {', '.join(sorted(_BLOCKED_TYPE_VALUES))}"
        )
    return tuple(types - {"NONE"})
