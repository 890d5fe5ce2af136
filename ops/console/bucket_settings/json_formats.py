"""Converts bucket settings from the JSON of the AWS console, the aws CLI and mc to S3's XML.

botocore's model of the S3 API supplies the fields and their types. A field may have its name in
that model or its XML name, because mc mixes the two. The store validates the values.
"""

import re
from functools import cache
from typing import Any, Final, NamedTuple

from gateway.s3.xml import DECLARATION, NAMESPACE, element
from ops.console.store import ConsoleError
from ops.text.language import translate
from ops.text.policies import quote_value, suggest_value
from ops.text.text_errors import describe_text_error
from placement.runtime.user_text import TextError, clean_text, parse_json

Shape = dict[str, Any]
"""The description of a type in botocore's model."""

_REQUEST_SHAPE_BY_SETTING: Final = {
    "publicAccessBlock": "PutPublicAccessBlockRequest",
    "lifecycle": "PutBucketLifecycleConfigurationRequest",
    "cors": "PutBucketCorsRequest",
    "encryption": "PutBucketEncryptionRequest",
    "notification": "PutBucketNotificationConfigurationRequest",
    "replication": "PutBucketReplicationRequest",
    "logging": "PutBucketLoggingRequest",
    "website": "PutBucketWebsiteRequest",
    "tagging": "PutBucketTaggingRequest",
    "object-lock": "PutObjectLockConfigurationRequest",
}
"""The shape of the request that saves each setting."""
_RULE_LIST_FIELDS: Final = {"lifecycle": "Rules", "cors": "CORSRules", "tagging": "TagSet"}
"""The field that a bare JSON list stands for, as in the AWS console's CORS editor."""
_TRANSITION_MINIMUM_SIZE_FIELD: Final = "TransitionDefaultMinimumObjectSize"
"""A field that the aws CLI prints beside the lifecycle rules, and that S3 takes as a header."""
_SCALAR_TYPES: Final = {
    "integer": int,
    "long": int,
    "boolean": bool,
    "string": str,
    "timestamp": str,
}
_XML_DECLARATION: Final = re.compile(r"\A(\s*)<\?xml[^>]*>")


class SettingRequest(NamedTuple):
    """The XML body and the headers of the request that saves a bucket setting."""

    text: str
    headers: dict[str, str]


def parse_setting_document(name: str, text: str) -> SettingRequest:
    """Convert a setting's document, in XML or JSON, to a request. Raises ConsoleError."""
    text = clean_text(text)
    if not text or text.lstrip().startswith("<"):
        # The text is decoded already, so a declaration of its former encoding would be wrong.
        return SettingRequest(_XML_DECLARATION.sub(r"\1", text), {})
    try:
        document = parse_json(text)
    except TextError as error:
        raise ConsoleError(400, "", describe_text_error(error)) from None
    request = _load_botocore_shapes()[_REQUEST_SHAPE_BY_SETTING[name]]
    root = request["payload"]
    if isinstance(document, list) and name in _RULE_LIST_FIELDS:
        document = {_RULE_LIST_FIELDS[name]: document}
    headers = {}
    if isinstance(document, dict):
        if name == "lifecycle" and _TRANSITION_MINIMUM_SIZE_FIELD in document:
            member, value = (
                request["members"][_TRANSITION_MINIMUM_SIZE_FIELD],
                document.pop(_TRANSITION_MINIMUM_SIZE_FIELD),
            )
            if value not in (choices := _load_botocore_shapes()[member["shape"]]["enum"]):
                expected = ", ".join(map(quote_value, choices))
                raise _wrong_type_error(
                    _TRANSITION_MINIMUM_SIZE_FIELD, "choice", value, expected=expected
                )
            headers[member["locationName"]] = value
        document = _strip_cli_envelope(document, root)
    content = _serialize_fields(
        _load_botocore_shapes()[request["members"][root]["shape"]], document, ""
    )
    return SettingRequest(f'{DECLARATION}<{root} xmlns="{NAMESPACE}">{content}</{root}>', headers)


def _strip_cli_envelope(document: dict[str, Any], root: str) -> Any:
    """Remove the envelope that the aws CLI or `mc --json` puts around a configuration."""
    if document.keys() == {root}:
        return document[root]
    names = document.keys() - {"status", "target", "updatedAt"}
    if "status" in document and names == {"config"}:
        return document["config"]
    if "status" in document and names == {"cors"} and isinstance(cors := document["cors"], dict):
        rules = cors.get("CORSRules")
        for rule in rules if isinstance(rules, list) else ():
            if isinstance(rule, dict) and rule.get("MaxAgeSeconds") == 0:  # mc's value for "unset"
                del rule["MaxAgeSeconds"]
        return {name: value for name, value in cors.items() if name not in ("XMLNS", "XMLName")}
    return document


@cache
def _load_botocore_shapes() -> dict[str, Shape]:
    """Load botocore's S3 shapes, and add MinIO's lifecycle fields that the store supports."""
    from botocore.loaders import Loader

    loader = Loader([Loader.BUILTIN_DATA_PATH], include_default_search_paths=False)
    shapes: dict[str, Shape] = loader.load_service_model("s3", "service-2")["shapes"]
    shapes["DelMarkerExpiration"] = {"type": "structure", "members": {"Days": {"shape": "Days"}}}
    shapes["LifecycleRule"]["members"]["DelMarkerExpiration"] = {"shape": "DelMarkerExpiration"}
    expiration = shapes["LifecycleExpiration"]["members"]
    expiration["ExpiredObjectAllVersions"] = expiration["ExpiredObjectDeleteMarker"]
    return shapes


def _serialize_fields(shape: Shape, value: object, path: str) -> str:
    """Return the XML of an object's fields."""
    if not isinstance(value, dict):
        raise _wrong_type_error(path, "structure", value)
    members: dict[str, Shape] = shape["members"]
    names = {each.get("locationName", name): name for name, each in members.items()}
    names |= {name: name for name in members}
    given: dict[str, str] = {}
    for field, content in value.items():
        if field not in names:
            text = translate(
                "json_errors.unknown_field",
                field=quote_value(field),
                expected=", ".join(map(quote_value, members)),
                suggestion=suggest_value(field, members),
            )
            raise _error_at(path, text.strip())
        if content is None and _may_omit_null(shape, names[field]):
            continue
        if (other := given.setdefault(names[field], field)) != field:
            fields = {"field": quote_value(field), "other": quote_value(other)}
            raise _error_at(path, translate("json_errors.duplicate_field", **fields))
    for name in shape.get("required", ()):
        if name not in given:
            raise _error_at(path, translate("json_errors.missing_field", field=quote_value(name)))
    xml = "".join(
        _serialize(members[name], name, value[field], f"{path}.{field}".removeprefix("."))
        for name, field in given.items()
    )
    if shape is _load_botocore_shapes()["LifecycleRule"] and given.keys().isdisjoint(
        ("Filter", "Prefix")
    ):
        xml += "<Filter/>"  # mc omits a filter that matches all objects, but S3 requires it.
    return xml


def _may_omit_null(shape: Shape, name: str) -> bool:
    """Return whether a field whose value is null counts as absent, as in mc's output.

    Templates write null for a missing value. Omitting a condition or a limit would apply a rule to
    more objects, so null is accepted only in the fields of a rule that then does less.
    """
    shapes = _load_botocore_shapes()
    if shape is shapes["LifecycleRule"]:
        return name not in ("Filter", "Prefix")
    return shape is shapes["CORSRule"] or name in ("ID", "Id")


def _serialize(member: Shape, name: str, value: object, path: str) -> str:
    """Return the XML of one field's value."""
    shape, tag = _load_botocore_shapes()[member["shape"]], member.get("locationName", name)
    if shape["type"] == "structure":
        return f"<{tag}>{_serialize_fields(shape, value, path)}</{tag}>"
    if shape["type"] == "list":
        if name != tag and path.endswith(tag) and not isinstance(value, list):
            value = [value]  # Under its singular XML name, mc gives a single item.
        if not isinstance(value, list):
            raise _wrong_type_error(path, "list", value)
        is_flat = shape.get("flattened") or member.get("flattened")
        item = {**shape["member"], "locationName": tag} if is_flat else shape["member"]
        xml = "".join(
            _serialize(item, "member", each, f"{path}[{index}]") for index, each in enumerate(value)
        )
        return xml if is_flat else f"<{tag}>{xml}</{tag}>"
    expected = _SCALAR_TYPES[shape["type"]]
    if type(value) is not expected:
        raise _wrong_type_error(
            path, {int: "integer", bool: "boolean", str: "string"}[expected], value
        )
    # The store accepts more than botocore lists for other fields, such as storage classes.
    if "Enabled" in shape.get("enum", ()) and value not in shape["enum"]:
        choices = ", ".join(map(quote_value, shape["enum"]))
        raise _wrong_type_error(path, "choice", value, expected=choices)
    return element(tag, str(value).lower() if expected is bool else str(value))


def _wrong_type_error(path: str, kind: str, value: object, **more: str) -> ConsoleError:
    """Return the error for a value that is not of the expected kind."""
    return _error_at(
        path, translate(f"json_errors.expected_{kind}", value=quote_value(value), **more)
    )


def _error_at(path: str, text: str) -> ConsoleError:
    return ConsoleError(400, "", f"{path}: {text}" if path else text)
