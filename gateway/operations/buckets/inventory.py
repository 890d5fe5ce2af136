"""S3 Inventory configurations: put, get, delete and list. The keeper writes the reports.

Source: S3 API Reference, PutBucketInventoryConfiguration and the others.
"""

from typing import Final

import msgspec

from gateway.access.delivery_permissions import INVENTORY_SERVICE, require_delivery_permission
from gateway.context import Context
from gateway.domain.bucket_inventory import (
    OPTIONAL_FIELDS,
    InventoryRule,
    InventoryRules,
    reports_prefix,
)
from gateway.metadata.buckets.inventories import (
    PACKED_SIZE_BYTES_MAX,
    pack_inventories,
    unpack_inventories,
)
from gateway.metadata.entries import BucketEntry
from gateway.metadata.errors import NoSuchBucket
from gateway.metadata.records import BucketRecord
from gateway.operation import Operation, ResourceKind, RouteMatch, get_bucket_name, get_principal
from gateway.operations.bucket_settings import find_bucket, update_bucket_record
from gateway.operations.continuation_tokens import decode_token, encode_token
from gateway.s3.documents.inventory import inventory_elements, parse_inventory
from gateway.s3.documents.requests import SETTINGS_DOCUMENT_LIMIT_BYTES
from gateway.s3.errors import ErrorCode, S3Error, invalid_argument
from gateway.s3.message import S3Request, S3Response
from gateway.s3.xml import boolean_element, element, xml_response

CONFIGURATIONS_MAX: Final = 1000
CONFIGURATIONS_PER_PAGE: Final = 100
_OPTIONAL_REPORT_FIELDS: Final = frozenset(OPTIONAL_FIELDS)


def _configuration_id(request: S3Request) -> str:
    configuration_id = request.query.get("id", "")
    if not configuration_id:
        raise invalid_argument("id", configuration_id, "Missing required parameter: id")
    return configuration_id


async def _put_inventory_configuration(context: Context, request: S3Request) -> S3Response:
    rule = InventoryRule(
        **parse_inventory(request.document, _configuration_id(request), _OPTIONAL_REPORT_FIELDS)
    )
    entry = await find_bucket(context, request)
    destination = await _read_destination_bucket(context, entry.record.owner, rule)
    key = f"{reports_prefix(rule, entry.name)}/"
    require_delivery_permission(get_principal(request), INVENTORY_SERVICE, entry, destination, key)

    def change(record: BucketRecord) -> BucketRecord:
        rules = unpack_inventories(record.inventories, entry.name)
        return _with_rules(record, (*(each for each in rules if each.id != rule.id), rule))

    await update_bucket_record(context, request, change)
    return S3Response(200)


def _with_rules(record: BucketRecord, rules: InventoryRules) -> BucketRecord:
    ordered = tuple(sorted(rules, key=lambda rule: rule.id))
    packed = pack_inventories(ordered) if ordered else b""
    if len(ordered) > CONFIGURATIONS_MAX or len(packed) > PACKED_SIZE_BYTES_MAX:
        raise S3Error(ErrorCode.TOO_MANY_CONFIGURATIONS)
    return msgspec.structs.replace(record, inventories=packed)


async def _read_destination_bucket(
    context: Context, owner: str, rule: InventoryRule
) -> BucketEntry:
    """Read the destination bucket for inventory reports, which must belong to `owner`.

    Raises InvalidS3DestinationBucket.
    """
    try:
        entry = await context.metadata.buckets.read_unchecked(rule.bucket)
    except NoSuchBucket:
        raise S3Error(
            ErrorCode.INVALID_INVENTORY_DESTINATION, "The destination bucket does not exist."
        ) from None
    if entry.record.owner != owner or rule.account not in ("", owner):
        raise S3Error(
            ErrorCode.INVALID_INVENTORY_DESTINATION,
            "The bucket and its destination bucket must have the same owner.",
        )
    return entry


async def _get_inventory_configuration(context: Context, request: S3Request) -> S3Response:
    rule = await _find_rule(context, request)
    return xml_response("InventoryConfiguration", inventory_elements(msgspec.structs.asdict(rule)))


async def _find_rule(context: Context, request: S3Request) -> InventoryRule:
    configuration_id = _configuration_id(request)
    for rule in await _read_rules(context, request):
        if rule.id == configuration_id:
            return rule
    raise S3Error(ErrorCode.NO_SUCH_CONFIGURATION)


async def _read_rules(context: Context, request: S3Request) -> InventoryRules:
    entry = await find_bucket(context, request)
    return unpack_inventories(entry.record.inventories, entry.name)


async def _delete_inventory_configuration(context: Context, request: S3Request) -> S3Response:
    deleted = await _find_rule(context, request)

    def change(record: BucketRecord) -> BucketRecord:
        rules = unpack_inventories(record.inventories, get_bucket_name(request))
        return _with_rules(record, tuple(rule for rule in rules if rule.id != deleted.id))

    await update_bucket_record(context, request, change)
    return S3Response(204)


async def _list_configurations(context: Context, request: S3Request) -> S3Response:
    token = request.query.get("continuation-token", "")
    after = decode_token(token)
    rules = [rule for rule in await _read_rules(context, request) if rule.id > after]
    page, is_truncated = rules[:CONFIGURATIONS_PER_PAGE], len(rules) > CONFIGURATIONS_PER_PAGE
    elements = [element("ContinuationToken", token)] if token else []
    for rule in page:
        inside = "".join(inventory_elements(msgspec.structs.asdict(rule)))
        elements.append(f"<InventoryConfiguration>{inside}</InventoryConfiguration>")
    elements.append(boolean_element("IsTruncated", is_truncated))
    if is_truncated:
        elements.append(element("NextContinuationToken", encode_token(page[-1].id)))
    return xml_response("ListInventoryConfigurationsResult", elements)


OPERATIONS: tuple[Operation, ...] = (
    Operation(
        name="PutBucketInventoryConfiguration",
        match=RouteMatch("PUT", ResourceKind.BUCKET, ("inventory",)),
        permission="s3:PutInventoryConfiguration",
        handle=_put_inventory_configuration,
        document_limit_bytes=SETTINGS_DOCUMENT_LIMIT_BYTES,
        authorize_after_body=True,
    ),
    Operation(
        name="GetBucketInventoryConfiguration",
        match=RouteMatch("GET", ResourceKind.BUCKET, ("inventory", "id")),
        permission="s3:GetInventoryConfiguration",
        handle=_get_inventory_configuration,
    ),
    Operation(
        name="DeleteBucketInventoryConfiguration",
        match=RouteMatch("DELETE", ResourceKind.BUCKET, ("inventory",)),
        permission="s3:PutInventoryConfiguration",
        handle=_delete_inventory_configuration,
    ),
    Operation(
        name="ListBucketInventoryConfigurations",
        match=RouteMatch("GET", ResourceKind.BUCKET, ("inventory",)),
        permission="s3:GetInventoryConfiguration",
        handle=_list_configurations,
    ),
)
