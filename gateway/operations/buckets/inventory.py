"""S3 Inventory configurations: put, get, delete and list. The keeper writes the reports.

Source: S3 API Reference, PutBucketInventoryConfiguration and the others.
"""

from dataclasses import dataclass
from typing import Final

import msgspec

from gateway.context import Context
from gateway.delivery_permissions import INVENTORY_SERVICE, require_delivery_permission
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
from gateway.operation import AnyOperation, Operation, ResourceKind, RouteMatch
from gateway.operations.bucket_settings import (
    BucketTarget,
    decode_bucket_target,
    find_bucket,
    update_bucket_record,
)
from gateway.operations.continuation_tokens import decode_token, encode_token
from gateway.s3.documents.inventory import InventoryFields, inventory_elements, parse_inventory
from gateway.s3.documents.requests import SETTINGS_DOCUMENT_LIMIT_BYTES
from gateway.s3.errors import ErrorCode, S3Error, invalid_argument
from gateway.s3.message import S3Request, S3Response
from gateway.s3.xml import boolean_element, element, xml_response

CONFIGURATIONS_MAX: Final = 1000
PAGE_CONFIGURATIONS: Final = 100
_FIELDS: Final = frozenset(OPTIONAL_FIELDS)


@dataclass(frozen=True, slots=True)
class PutInventoryInput:
    """Input of PutBucketInventoryConfiguration."""

    target: BucketTarget
    configuration: InventoryFields


@dataclass(frozen=True, slots=True)
class InventoryIdInput:
    """Input of GetBucketInventoryConfiguration and DeleteBucketInventoryConfiguration."""

    target: BucketTarget
    id: str


@dataclass(frozen=True, slots=True)
class ListInventoriesInput:
    """Input of ListBucketInventoryConfigurations. `after` is the last ID of the previous page."""

    target: BucketTarget
    token: str
    after: str


@dataclass(frozen=True, slots=True)
class InventoryPage:
    """A page of inventory configurations, sorted by ID."""

    token: str
    rules: InventoryRules
    more: bool


def _configuration_id(request: S3Request) -> str:
    configuration_id = request.query.get("id", "")
    if not configuration_id:
        raise invalid_argument("id", configuration_id, "Missing required parameter: id")
    return configuration_id


def _decode_put(request: S3Request) -> PutInventoryInput:
    fields = parse_inventory(request.document, _configuration_id(request), _FIELDS)
    return PutInventoryInput(decode_bucket_target(request), fields)


async def _put(context: Context, params: PutInventoryInput) -> None:
    entry = await find_bucket(context, params.target)
    rule = InventoryRule(**params.configuration)
    destination = await _read_destination_bucket(context, entry.record.owner, rule)
    key = f"{reports_prefix(rule, entry.name)}/"
    require_delivery_permission(params.target.principal, INVENTORY_SERVICE, entry, destination, key)

    def change(record: BucketRecord) -> BucketRecord:
        rules = unpack_inventories(record.inventories, entry.name)
        return _with_rules(record, (*(each for each in rules if each.id != rule.id), rule))

    await update_bucket_record(context, params.target, change)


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


def _decode_id(request: S3Request) -> InventoryIdInput:
    return InventoryIdInput(decode_bucket_target(request), _configuration_id(request))


async def _get(context: Context, params: InventoryIdInput) -> InventoryRule:
    for rule in await _read_rules(context, params.target):
        if rule.id == params.id:
            return rule
    raise S3Error(ErrorCode.NO_SUCH_CONFIGURATION)


async def _read_rules(context: Context, target: BucketTarget) -> InventoryRules:
    entry = await find_bucket(context, target)
    return unpack_inventories(entry.record.inventories, entry.name)


async def _delete(context: Context, params: InventoryIdInput) -> None:
    await _get(context, params)

    def change(record: BucketRecord) -> BucketRecord:
        rules = unpack_inventories(record.inventories, params.target.bucket)
        return _with_rules(record, tuple(rule for rule in rules if rule.id != params.id))

    await update_bucket_record(context, params.target, change)


def _decode_list(request: S3Request) -> ListInventoriesInput:
    token = request.query.get("continuation-token", "")
    return ListInventoriesInput(decode_bucket_target(request), token, decode_token(token))


async def _list(context: Context, params: ListInventoriesInput) -> InventoryPage:
    rules = tuple(
        rule for rule in await _read_rules(context, params.target) if rule.id > params.after
    )
    page = rules[:PAGE_CONFIGURATIONS]
    return InventoryPage(params.token, page, more=len(page) < len(rules))


def _encode_get(rule: InventoryRule) -> S3Response:
    return xml_response("InventoryConfiguration", inventory_elements(msgspec.structs.asdict(rule)))


def _encode_list(page: InventoryPage) -> S3Response:
    elements = [element("ContinuationToken", page.token)] if page.token else []
    for rule in page.rules:
        inside = "".join(inventory_elements(msgspec.structs.asdict(rule)))
        elements.append(f"<InventoryConfiguration>{inside}</InventoryConfiguration>")
    elements.append(boolean_element("IsTruncated", page.more))
    if page.more:
        elements.append(element("NextContinuationToken", encode_token(page.rules[-1].id)))
    return xml_response("ListInventoryConfigurationsResult", elements)


OPERATIONS: tuple[AnyOperation, ...] = (
    Operation(
        name="PutBucketInventoryConfiguration",
        match=RouteMatch("PUT", ResourceKind.BUCKET, ("inventory",)),
        permission="s3:PutInventoryConfiguration",
        decode=_decode_put,
        handle=_put,
        encode=lambda _: S3Response(200),
        document_limit_bytes=SETTINGS_DOCUMENT_LIMIT_BYTES,
        authorize_after_body=True,
    ),
    Operation(
        name="GetBucketInventoryConfiguration",
        match=RouteMatch("GET", ResourceKind.BUCKET, ("inventory", "id")),
        permission="s3:GetInventoryConfiguration",
        decode=_decode_id,
        handle=_get,
        encode=_encode_get,
    ),
    Operation(
        name="DeleteBucketInventoryConfiguration",
        match=RouteMatch("DELETE", ResourceKind.BUCKET, ("inventory",)),
        permission="s3:PutInventoryConfiguration",
        decode=_decode_id,
        handle=_delete,
        encode=lambda _: S3Response(204),
    ),
    Operation(
        name="ListBucketInventoryConfigurations",
        match=RouteMatch("GET", ResourceKind.BUCKET, ("inventory",)),
        permission="s3:GetInventoryConfiguration",
        decode=_decode_list,
        handle=_list,
        encode=_encode_list,
    ),
)
