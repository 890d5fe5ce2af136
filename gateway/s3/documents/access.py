"""Parses the XML bodies of ACLs, ownership controls and public access blocks.

Invalid bodies raise MalformedXML or MalformedACLError.
"""

from typing import Final, NamedTuple

from lxml import etree

from gateway.s3.elements import (
    child_texts_by_name,
    malformed_xml,
    name_of,
    parse_boolean,
    parse_document,
    text_of,
)
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.xml import boolean_element

ACCESS_DOCUMENT_LIMIT_BYTES: Final = 128 * 1024
"""Maximum size of an AccessControlPolicy, enough for 100 grants with long names."""
XSI: Final = "http://www.w3.org/2001/XMLSchema-instance"
CANONICAL_USER: Final = "CanonicalUser"
BY_EMAIL: Final = "AmazonCustomerByEmail"
GROUP: Final = "Group"
_GRANTEE_ELEMENTS: Final = {CANONICAL_USER: "ID", BY_EMAIL: "EmailAddress", GROUP: "URI"}
_BLOCK_SETTINGS: Final = (
    "BlockPublicAcls",
    "IgnorePublicAcls",
    "BlockPublicPolicy",
    "RestrictPublicBuckets",
)


class RequestedGrant(NamedTuple):
    """An unresolved ACL grant. `kind` is CanonicalUser, AmazonCustomerByEmail or Group."""

    kind: str
    value: str
    permission: str


class AclDocument(NamedTuple):
    """The body of PutBucketAcl and PutObjectAcl."""

    owner: str | None
    grants: tuple[RequestedGrant, ...]


def parse_acl(text: bytes) -> AclDocument:
    """Parse an AccessControlPolicy. Raises MalformedXML or MalformedACLError."""
    has_owner = False
    owner: str | None = None
    grants: list[RequestedGrant] | None = None
    for child in parse_document(text, "AccessControlPolicy"):
        name = name_of(child)
        if name == "Owner":
            has_owner = True
            owner = {name_of(part): text_of(part).strip() for part in child}.get("ID")
        elif name == "AccessControlList" and grants is None:
            grants = [_parse_grant(each) for each in child]
        else:
            raise S3Error(ErrorCode.MALFORMED_ACL)
    if grants is None or not has_owner:
        raise S3Error(ErrorCode.MALFORMED_ACL)
    return AclDocument(owner, tuple(grants))


def _parse_grant(node: etree._Element) -> RequestedGrant:
    children = {name_of(part): part for part in node}
    if name_of(node) != "Grant" or set(children) != {"Grantee", "Permission"}:
        raise S3Error(ErrorCode.MALFORMED_ACL)
    grantee = children["Grantee"]
    parts = {name_of(part): text_of(part).strip() for part in grantee}
    kind = grantee.get(f"{{{XSI}}}type") or ""
    kind = kind.rpartition(":")[2]
    value = parts.get(_GRANTEE_ELEMENTS.get(kind, ""))
    if not value:
        raise S3Error(ErrorCode.MALFORMED_ACL)
    return RequestedGrant(kind, value, text_of(children["Permission"]).strip())


def parse_ownership(text: bytes) -> str:
    """Return the ObjectOwnership setting of an OwnershipControls document. Raises MalformedXML."""
    rules = list(parse_document(text, "OwnershipControls"))
    if len(rules) != 1 or name_of(rules[0]) != "Rule" or len(rules[0]) != 1:
        raise malformed_xml("OwnershipControls must contain one Rule with one setting")
    (setting,) = rules[0]
    if name_of(setting) != "ObjectOwnership":
        raise malformed_xml("a Rule must contain ObjectOwnership")
    return text_of(setting).strip()


def parse_public_access_block(text: bytes) -> tuple[bool, bool, bool, bool]:
    """Parse the four Block Public Access settings, which default to false. Raises MalformedXML."""
    texts = child_texts_by_name(
        parse_document(text, "PublicAccessBlockConfiguration"), _BLOCK_SETTINGS
    )
    settings = {name: parse_boolean(value) for name, value in texts.items()}
    first, second, third, fourth = (settings.get(name, False) for name in _BLOCK_SETTINGS)
    return first, second, third, fourth


def public_access_block_elements(block: tuple[bool, bool, bool, bool]) -> list[str]:
    return [boolean_element(name, on) for name, on in zip(_BLOCK_SETTINGS, block, strict=True)]
