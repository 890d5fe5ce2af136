"""Website configurations: put, get and delete. The website port serves them."""

from dataclasses import dataclass

import msgspec

from gateway.context import Context
from gateway.domain.website import Redirect, RoutingRule, Website
from gateway.metadata.buckets.website import pack_website, unpack_website
from gateway.operation import AnyOperation, Operation, ResourceKind, RouteMatch
from gateway.operations.bucket_settings import (
    BucketTarget,
    decode_bucket_target,
    find_bucket,
    required_document,
    set_bucket_fields,
)
from gateway.s3.documents.website import (
    WEBSITE_DOCUMENT_LIMIT_BYTES,
    WebsiteFields,
    parse_website,
    website_elements,
)
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import S3Request, S3Response
from gateway.s3.xml import xml_response


@dataclass(frozen=True, slots=True)
class SetWebsiteInput:
    """Input of PutBucketWebsite, or of DeleteBucketWebsite if the configuration is None."""

    target: BucketTarget
    website: Website | None = None


def _decode_put(request: S3Request) -> SetWebsiteInput:
    return SetWebsiteInput(
        decode_bucket_target(request), build_website(parse_website(required_document(request)))
    )


def build_website(fields: WebsiteFields) -> Website:
    redirect_all = fields.get("redirect_all")
    return Website(
        redirect_all=None if redirect_all is None else Redirect(**redirect_all),
        index_suffix=fields.get("index_suffix", ""),
        error_key=fields.get("error_key", ""),
        rules=tuple(
            RoutingRule(**{**rule, "redirect": Redirect(**rule["redirect"])})
            for rule in fields.get("rules", ())
        ),
    )


def website_to_fields(website: Website) -> WebsiteFields:
    """Convert a website configuration to the fields that `website_elements` renders."""
    fields = msgspec.structs.asdict(website)
    if website.redirect_all is not None:
        fields["redirect_all"] = msgspec.structs.asdict(website.redirect_all)
    fields["rules"] = [
        {**msgspec.structs.asdict(rule), "redirect": msgspec.structs.asdict(rule.redirect)}
        for rule in website.rules
    ]
    return fields


async def _set_website(context: Context, params: SetWebsiteInput) -> None:
    packed = b"" if params.website is None else pack_website(params.website)

    await set_bucket_fields(context, params.target, website=packed)


async def _get_website(context: Context, params: BucketTarget) -> Website:
    entry = await find_bucket(context, params)
    website = unpack_website(entry.record.website, params.bucket)
    if website is None:
        raise S3Error(ErrorCode.NO_SUCH_WEBSITE, details={"BucketName": params.bucket})
    return website


def _encode(website: Website) -> S3Response:
    return xml_response("WebsiteConfiguration", website_elements(website_to_fields(website)))


OPERATIONS: tuple[AnyOperation, ...] = (
    Operation(
        name="PutBucketWebsite",
        match=RouteMatch("PUT", ResourceKind.BUCKET, ("website",)),
        permission="s3:PutBucketWebsite",
        decode=_decode_put,
        handle=_set_website,
        encode=lambda _: S3Response(200),
        document_limit_bytes=WEBSITE_DOCUMENT_LIMIT_BYTES,
    ),
    Operation(
        name="GetBucketWebsite",
        match=RouteMatch("GET", ResourceKind.BUCKET, ("website",)),
        permission="s3:GetBucketWebsite",
        decode=decode_bucket_target,
        handle=_get_website,
        encode=_encode,
    ),
    Operation(
        name="DeleteBucketWebsite",
        match=RouteMatch("DELETE", ResourceKind.BUCKET, ("website",)),
        permission="s3:DeleteBucketWebsite",
        decode=lambda request: SetWebsiteInput(decode_bucket_target(request)),
        handle=_set_website,
        encode=lambda _: S3Response(204),
    ),
)
