"""Analytics, metrics and Intelligent-Tiering configurations, which are always empty.

Writes are not supported (`gateway.operations.unsupported`). Source: S3 API Reference,
ListBucketMetricsConfigurations and related operations.
"""

from typing import Final, NamedTuple, NoReturn

from gateway.context import Context
from gateway.operation import Operation, ResourceKind, RouteMatch
from gateway.operations.bucket_settings import BucketSetting, find_bucket
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import S3Request, S3Response
from gateway.s3.xml import element, xml_response


class _ConfigurationKind(NamedTuple):
    """A kind of bucket configuration that is always empty.

    `name` appears in operation and permission names, `argument` is the query parameter, and `page`
    is the root element of the list response.
    """

    name: str
    argument: str
    page: str


_CONFIGURATION_KINDS: Final = (
    _ConfigurationKind("Analytics", "analytics", "ListBucketAnalyticsConfigurationResult"),
    _ConfigurationKind(
        "IntelligentTiering",
        "intelligent-tiering",
        "ListBucketIntelligentTieringConfigurationsOutput",
    ),
    _ConfigurationKind("Metrics", "metrics", "ListMetricsConfigurationsResult"),
)


async def _raise_not_found(context: Context, request: S3Request) -> NoReturn:
    await find_bucket(context, request)
    raise S3Error(ErrorCode.NO_SUCH_CONFIGURATION)


def _build_operations(kind: _ConfigurationKind) -> tuple[Operation, ...]:
    name, argument, page = kind
    setting = BucketSetting(argument)

    def render_page(_: object) -> S3Response:
        return xml_response(page, [element("IsTruncated", "false")])

    return (
        setting.get(f"ListBucket{name}Configurations", f"s3:Get{name}Configuration", render_page),
        Operation(
            name=f"GetBucket{name}Configuration",
            match=RouteMatch("GET", ResourceKind.BUCKET, (argument, "id")),
            permission=f"s3:Get{name}Configuration",
            handle=_raise_not_found,
        ),
        Operation(
            name=f"DeleteBucket{name}Configuration",
            match=RouteMatch("DELETE", ResourceKind.BUCKET, (argument,)),
            permission=f"s3:Put{name}Configuration",
            handle=_raise_not_found,
        ),
    )


OPERATIONS: tuple[Operation, ...] = tuple(
    operation for kind in _CONFIGURATION_KINDS for operation in _build_operations(kind)
)
