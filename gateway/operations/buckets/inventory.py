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
    stored_inventories,
)
from gateway.metadata.entries import BucketEntry
from gateway.metadata.errors import NoSuchBucket
from gateway.metadata.records import BucketRecord
from gateway.operation import AnyOperation, Operation, ResourceKind, RouteMatch
from gateway.operations.bucket_settings import BucketNamed, bucket_named, change_bucket, find_bucket
from gateway.operations.continuation_tokens import name_before, token_after
from gateway.s3.documents.inventory import InventoryFields, inventory_elements, parse_inventory
from gateway.s3.documents.requests import SETTINGS_DOCUMENT_LIMIT_BYTES
from gateway.s3.errors import ErrorCode, S3Error, invalid_argument
from gateway.s3.message import S3Request, S3Response
from gateway.s3.xml import boolean_element, element, xml_response

CONFIGURATIONS_MAX: Final = 1000
PAGE_CONFIGURATIONS: Final = 100
_FIELDS: Final = frozenset(OPTIONAL_FIELDS)


@dataclass(frozen=True, slots=True)
class SetInventory:
    """Input of PutBucketInventoryConfiguration."""

    named: BucketNamed
    configuration: InventoryFields


@dataclass(frozen=True, slots=True)
class InventoryNamed:
    """Input of GetBucketInventoryConfiguration and DeleteBucketInventoryConfiguration."""

    named: BucketNamed
    id: str


@dataclass(frozen=True, slots=True)
class ListInventories:
    """Input of ListBucketInventoryConfigurations. `after` is the last ID of the previous page."""

    named: BucketNamed
    token: str
    after: str


@dataclass(frozen=True, slots=True)
class Inventories:
    """A page of inventory configurations, sorted by ID."""

    token: str
    rules: InventoryRules
    more: bool


def _id_of(request: S3Request) -> str:
    identity = request.query.get("id", "")
    if not identity:
        raise invalid_argument("id", identity, "Missing required parameter: id")
    return identity


def _decode_put(request: S3Request) -> SetInventory:
    found = parse_inventory(request.document, _id_of(request), _FIELDS)
    return SetInventory(bucket_named(request), found)


async def _put(context: Context, asked: SetInventory) -> None:
    entry = await find_bucket(context, asked.named)
    rule = InventoryRule(**asked.configuration)
    there = await _destination(context, entry.record.owner, rule)
    key = f"{reports_prefix(rule, entry.name)}/"
    require_delivery_permission(asked.named.principal, INVENTORY_SERVICE, entry, there, key)

    def change(record: BucketRecord) -> BucketRecord:
        rules = stored_inventories(record.inventories, entry.name)
        return _with(record, (*(each for each in rules if each.id != rule.id), rule))

    await change_bucket(context, asked.named, change)


def _with(record: BucketRecord, rules: InventoryRules) -> BucketRecord:
    ordered = tuple(sorted(rules, key=lambda rule: rule.id))
    packed = pack_inventories(ordered) if ordered else b""
    if len(ordered) > CONFIGURATIONS_MAX or len(packed) > PACKED_SIZE_BYTES_MAX:
        raise S3Error(ErrorCode.TOO_MANY_CONFIGURATIONS)
    return msgspec.structs.replace(record, inventories=packed)


async def _destination(context: Context, owner: str, rule: InventoryRule) -> BucketEntry:
    """Read the destination bucket for inventory reports, which must belong to `owner`.

    Raises InvalidS3DestinationBucket.
    """
    try:
        entry = await context.metadata.buckets.read_unasked(rule.bucket)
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


def _decode_named(request: S3Request) -> InventoryNamed:
    return InventoryNamed(bucket_named(request), _id_of(request))


async def _get(context: Context, asked: InventoryNamed) -> InventoryRule:
    for rule in await _rules(context, asked.named):
        if rule.id == asked.id:
            return rule
    raise S3Error(ErrorCode.NO_SUCH_CONFIGURATION)


async def _rules(context: Context, named: BucketNamed) -> InventoryRules:
    entry = await find_bucket(context, named)
    return stored_inventories(entry.record.inventories, entry.name)


async def _delete(context: Context, asked: InventoryNamed) -> None:
    await _get(context, asked)

    def change(record: BucketRecord) -> BucketRecord:
        rules = stored_inventories(record.inventories, asked.named.bucket)
        return _with(record, tuple(rule for rule in rules if rule.id != asked.id))

    await change_bucket(context, asked.named, change)


def _decode_list(request: S3Request) -> ListInventories:
    token = request.query.get("continuation-token", "")
    return ListInventories(bucket_named(request), token, name_before(token))


async def _list(context: Context, asked: ListInventories) -> Inventories:
    rules = tuple(rule for rule in await _rules(context, asked.named) if rule.id > asked.after)
    page = rules[:PAGE_CONFIGURATIONS]
    return Inventories(asked.token, page, more=len(page) < len(rules))


def _encode_get(rule: InventoryRule) -> S3Response:
    return xml_response("InventoryConfiguration", inventory_elements(msgspec.structs.asdict(rule)))


def _encode_list(page: Inventories) -> S3Response:
    shown = [element("ContinuationToken", page.token)] if page.token else []
    for rule in page.rules:
        inside = "".join(inventory_elements(msgspec.structs.asdict(rule)))
        shown.append(f"<InventoryConfiguration>{inside}</InventoryConfiguration>")
    shown.append(boolean_element("IsTruncated", page.more))
    if page.more:
        shown.append(element("NextContinuationToken", token_after(page.rules[-1].id)))
    return xml_response("ListInventoryConfigurationsResult", shown)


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
        decode=_decode_named,
        handle=_get,
        encode=_encode_get,
    ),
    Operation(
        name="DeleteBucketInventoryConfiguration",
        match=RouteMatch("DELETE", ResourceKind.BUCKET, ("inventory",)),
        permission="s3:PutInventoryConfiguration",
        decode=_decode_named,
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
