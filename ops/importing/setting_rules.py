"""The bucket settings that an import knows, and the rules to translate and compare them."""

import json
from collections.abc import Callable
from enum import Enum, auto
from hashlib import sha256
from typing import Final, NamedTuple
from xml.etree import ElementTree
from xml.etree.ElementTree import Element

from gateway.s3.documents.lifecycle import parse_lifecycle
from gateway.s3.errors import S3Error
from gateway.s3.headers import parse_iso8601
from ops.importing.stores import ImportFailure, parse_xml
from ops.importing.versions import kms_key_name


class Setting(NamedTuple):
    """One kind of bucket setting.

    `subresource` is its query parameter, `operation` the boto3 method that reads it, and `file` its
    name in MinIO's export. `obstacle` says why it is never copied.
    """

    name: str
    subresource: str
    operation: str
    file: str = ""
    obstacle: str = ""


VERSIONING: Final = Setting("versioning", "versioning", "get_bucket_versioning", "versioning.xml")
LOCK: Final = Setting("lock", "object-lock", "get_object_lock_configuration", "object-lock.xml")
POLICY: Final = Setting("policy", "policy", "get_bucket_policy", "policy.json")
QUOTA: Final = Setting("quota", "", "", "quota.json")
ENCRYPTION: Final = Setting(
    "encryption", "encryption", "get_bucket_encryption", "bucket-encryption.xml"
)
LIFECYCLE: Final = Setting(
    "lifecycle", "lifecycle", "get_bucket_lifecycle_configuration", "lifecycle.xml"
)
ACL: Final = Setting(
    "acl",
    "acl",
    "get_bucket_acl",
    obstacle="Its grants name accounts of the source. Grant the access with a bucket policy.",
)
BEFORE_OBJECTS: Final = (VERSIONING, LOCK)
AFTER_OBJECTS: Final = (
    Setting("tags", "tagging", "get_bucket_tagging", "tagging.xml"),
    Setting("cors", "cors", "get_bucket_cors", "cors.xml"),
    Setting("website", "website", "get_bucket_website"),
    ENCRYPTION,
    LIFECYCLE,
    QUOTA,
    POLICY,
    Setting("public-access-block", "publicAccessBlock", "get_public_access_block"),
    ACL,
    Setting(
        "notifications",
        "notification",
        "get_bucket_notification_configuration",
        "notification.xml",
        "Its targets belong to the source's configuration. Create them with `ostraka admin "
        "destination create`, and add the rules again.",
    ),
    Setting(
        "replication",
        "replication",
        "get_bucket_replication",
        "replication.xml",
        "The source does not reveal the keys of its targets. Create them with `ostraka admin remote "
        "create`, and add the rules again.",
    ),
    Setting(
        "logging",
        "logging",
        "get_bucket_logging",
        obstacle="It needs a permission on its target bucket. Enable it again in Ostraka.",
    ),
)
SETTINGS: Final = (*BEFORE_OBJECTS, *AFTER_OBJECTS)
NEED_ALL_OBJECTS: Final = frozenset({LIFECYCLE, QUOTA, POLICY})
"""These could expire versions of a half-copied bucket, or keep the next run from finishing it."""

_ORDERED: Final = frozenset({"CORSRule", "RoutingRule"})
_MEANINGLESS: Final = frozenset(
    {
        ("BucketKeyEnabled", "false"),
        ("ExpiredObjectDeleteMarker", "false"),
        ("MfaDelete", "Disabled"),
    }
)


class Decision(Enum):
    """The results of comparing a setting in both stores."""

    EQUAL = auto()
    APPLY = auto()
    CHANGED_IN_OSTRAKA = auto()
    CONFLICT = auto()


def decide(source: str, stored: str, written: str, pending: str | None) -> Decision:
    """Decide from digests, in which "" means that the setting is absent.

    `written` is what an import last stored. `pending` is what it was storing when it was killed.
    """
    if source == stored:
        return Decision.EQUAL
    if stored in (written, pending):
        return Decision.APPLY
    return Decision.CHANGED_IN_OSTRAKA if source == written else Decision.CONFLICT


def digest_of(setting: Setting, document: bytes) -> str:
    """Return a digest of a document's meaning, or "" if it sets nothing. Raises ImportFailure."""
    if not document:
        return ""
    if setting in (POLICY, QUOTA):
        meaning = json.dumps(_parse_json(document), sort_keys=True)
    elif setting is ACL:
        meaning = "shared" if len(list(parse_xml(document).iter("Grant"))) > 1 else ""
    else:
        meaning = "".join(_canonical_children(parse_xml(document)))
    return sha256(meaning.encode()).hexdigest() if meaning else ""


def translate(
    setting: Setting, document: bytes, translate_policy: Callable[[str], str]
) -> tuple[bytes, str]:
    """Return a source's document as Ostraka takes it, and a remark on what it loses.

    Raises ImportFailure if Ostraka would reject it.
    """
    if not document:
        return b"", ""
    if setting is POLICY:
        try:
            return translate_policy(document.decode()).encode(), ""
        except ValueError as error:
            raise ImportFailure(str(error)) from None
    if setting is QUOTA:
        return translate_quota(document), ""
    root, remark = parse_xml(document), ""
    if setting is VERSIONING:
        if any(_canonical(each) for each in root if each.tag != "Status"):
            remark = (
                "Only its status is copied. Excluded prefixes and MFA delete are not supported."
            )
        root[:] = root.findall("Status")
    elif setting is ENCRYPTION:
        for key in root.iter("KMSMasterKeyID"):
            key.text = kms_key_name(key.text or "")
    elif setting is LIFECYCLE:
        remark = _translate_lifecycle(root)
    return ElementTree.tostring(root, encoding="unicode").encode(), remark


def translate_quota(document: bytes) -> bytes:
    """Return the number of bytes in MinIO's quota, which has a new and an old field for it."""
    match _parse_json(document):
        case {"size": int(size_bytes)} if size_bytes > 0:
            return b"%d" % size_bytes
        case {"quota": int(size_bytes)} if size_bytes > 0:
            return b"%d" % size_bytes
    return b""


def _translate_lifecycle(root: Element) -> str:
    """Add what MinIO lets a rule omit, validate the rules, and return a remark on transitions."""
    root[:] = root.findall("Rule")
    for number, rule in enumerate(root, 1):
        if rule.find("Filter") is None and rule.find("Prefix") is None:
            rule.append(Element("Filter"))
        if not rule.findtext("ID"):
            rule[:] = [each for each in rule if each.tag != "ID"]
            ElementTree.SubElement(rule, "ID").text = f"imported-{number}"
    try:
        if len(root):
            parse_lifecycle(ElementTree.tostring(root))
    except S3Error as error:
        raise ImportFailure(f"Ostraka rejects its rules: {error.message.rstrip('.')}.") from None
    classes = ", ".join(sorted({each.text or "" for each in root.iter("StorageClass")}))
    return classes and f"Its transitions need these storage classes in Ostraka: {classes}."


def _parse_json(document: bytes) -> object:
    try:
        return json.loads(document)
    except (ValueError, RecursionError) as error:
        raise ImportFailure(f"A document is not valid JSON: {error}.") from None


def _canonical(element: Element) -> str:
    """Render an element without empty elements, defaults, or an order that has no meaning."""
    if len(element):
        content = "".join(_canonical_children(element))
        if element.tag == "And":
            return content
    elif (element.tag, element.text) in _MEANINGLESS or not element.text:
        return ""
    else:
        content = repr(parse_iso8601(element.text) if element.tag == "Date" else element.text)
    return content and f"{element.tag}({content})"


def _canonical_children(element: Element) -> list[str]:
    ordered = [_canonical(each) for each in element if each.tag in _ORDERED]
    return ordered + sorted(_canonical(each) for each in element if each.tag not in _ORDERED)
