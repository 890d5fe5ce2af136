"""Routes a request to the most specific operation that matches it."""

import re
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from gateway.operation import Operation, ResourceKind, RouteMatch
from gateway.operations.unsupported import UNSUPPORTED
from gateway.s3.errors import ErrorCode, S3Error

_ORDINARY_PARAMETERS: Final = frozenset(
    {
        *("bucket-region", "continuation-token", "delimiter", "encoding-type", "fetch-owner"),
        *("key-marker", "list-type", "marker", "max-buckets", "max-keys", "max-parts"),
        *("max-uploads", "part-number-marker", "partNumber", "prefix", "start-after"),
        *("upload-id-marker", "uploadId", "version-id-marker", "versionId", "x-id"),
        *("response-cache-control", "response-content-disposition", "response-content-encoding"),
        *("response-content-language", "response-content-type", "response-expires"),
        *("AWSAccessKeyId", "Expires", "Signature", "allow-unordered"),
    }
)
"""Ordinary query parameters, which may be empty.

Any other parameter without a value may be a subresource. A request for an unsupported subresource
must not be executed on the resource itself.
"""

_ALL_PARAMETERS: Final = _ORDINARY_PARAMETERS.union(
    ("cursor", "id", "metadata", "ping", "suffix", "wait")
)
"""Query parameters that may lack a value in a read, or in a write to a subresource like `?acl`."""
_UPLOAD_PARAMETERS: Final = frozenset({"partNumber", "uploadId"})
_PART: Final = "part"
"""GetPart's subresource. It selects nothing unless the request reads an upload."""

_EXTENSION_PARAMETERS: Final = {
    ResourceKind.SERVICE: frozenset({"events", "max-directory-buckets"}),
    ResourceKind.BUCKET: frozenset({"events", "replication-metrics"}),
    ResourceKind.OBJECT: frozenset({"append", "lambdaArn"}),
}
"""Query parameters that select other vendors' S3 extensions, each on only one kind of resource."""

_FOREIGN_SUBRESOURCES: Final = frozenset(
    {
        *("billing", "cname", "compliance", "compose", "domain", "endpoint", "layout", "live"),
        *("mdsearch", "origin", "query", "quota", "referer", "searchmetadata", "stat"),
        *("storageinfo", "style", "symlink", "usage", "worm"),
    }
)
"""Subresources of other vendors' stores whose names are a single word."""
_COMPOUND_NAME: Final = re.compile(r"[a-z]+(?:-[a-z]+|[A-Z][A-Za-z]+)+")
"""The form of a subresource's name that has several words, as in object-lock or metadataTable."""

_SDK_HEADER: Final = "amz-sdk-invocation-id"
"""A header that the AWS SDKs send with every request."""
_READ_METHODS: Final = ("GET", "HEAD")
_BUCKET_ONLY_MESSAGES: Final = {
    "uploads": "Key is not expected for the GET method ?uploads subresource",
    "versions": "There is no such thing as the ?versions sub-resource for a key",
}
"""S3's error messages for listing subresources that are requested on an object key."""


class _Route(NamedTuple):
    rank: tuple[int, int]
    query: tuple[tuple[str, str | None], ...]
    headers: tuple[tuple[str, str | None], ...]
    absent_headers: frozenset[str]
    name: str
    operation: Operation | None
    """The operation to run, or None if Ostraka does not support it."""

    def matches(self, query: Mapping[str, str], headers: Mapping[str, str]) -> bool:
        return (
            _meets_route_requirements(self.query, query)
            and _meets_route_requirements(self.headers, headers)
            and not (self.absent_headers and self.absent_headers.intersection(headers))
        )


class _DefaultRoute(NamedTuple):
    """The route for requests with no query and no routing header, which is the common case."""

    route: _Route
    headers: frozenset[str]
    """Headers that select a different route."""


def _meets_route_requirements(
    required: tuple[tuple[str, str | None], ...], present: Mapping[str, str]
) -> bool:
    for name, value in required:
        actual = present.get(name)
        if actual is None or (
            value is not None and actual != value and not _matches_prefix(actual, value)
        ):
            return False
    return True


def _matches_prefix(actual: str, value: str) -> bool:
    """Return whether `value` is a pattern ending in "*" whose prefix matches `actual`."""
    return value.endswith("*") and actual.startswith(value[:-1])


def _build_route(match: RouteMatch, name: str, operation: Operation | None) -> _Route:
    return _Route(
        rank=(len(match.query), len(match.headers)),
        query=tuple(_parse_requirement(text) for text in match.query),
        headers=tuple(_parse_requirement(text) for text in match.headers),
        absent_headers=frozenset(match.absent_headers),
        name=name,
        operation=operation,
    )


def _parse_requirement(text: str) -> tuple[str, str | None]:
    name, equals, value = text.partition("=")
    return name, value if equals else None


class Router:
    """Maps requests to operations. No two operations may have the same requirements."""

    def __init__(self, operations: Iterable[Operation]) -> None:
        groups: dict[tuple[str, ResourceKind], list[_Route]] = {}
        names: dict[tuple[str, ResourceKind, frozenset[str], frozenset[str]], str] = {}
        rows = [(operation.match, operation.name, operation) for operation in operations]
        for match, name, operation in (
            *rows,
            *((route.match, route.name, None) for route in UNSUPPORTED),
        ):
            identity = (
                match.method,
                match.resource,
                frozenset(match.query),
                frozenset(match.headers),
            )
            other = names.setdefault(identity, name)
            assert other == name, f"{other} and {name} match the same requests"
            groups.setdefault((match.method, match.resource), []).append(
                _build_route(match, name, operation)
            )
        for group in groups.values():
            group.sort(key=lambda route: route.rank, reverse=True)
        self._groups = {key: tuple(group) for key, group in groups.items()}
        self._subresources = frozenset(
            name
            for group in groups.values()
            for route in group
            for name, value in route.query
            if value is None and name not in _ALL_PARAMETERS and name != _PART
        )
        self._selectors = {
            resource: self._subresources | names
            for resource, names in _EXTENSION_PARAMETERS.items()
        }
        self._default_routes = {
            key: _DefaultRoute(
                group[-1], frozenset(name for route in group for name, _ in route.headers)
            )
            for key, group in groups.items()
            if group[-1].rank == (0, 0)
        }

    def resolve(
        self,
        method: str,
        bucket: str | None,
        key: str | None,
        query: Mapping[str, str],
        headers: Mapping[str, str],
    ) -> Operation:
        """Return the operation that matches a request.

        Raises NotImplemented, MethodNotAllowed, or InvalidArgument for conflicting subresources.
        """
        if key is not None:
            resource = ResourceKind.OBJECT
        else:
            resource = ResourceKind.SERVICE if bucket is None else ResourceKind.BUCKET
        default = None if query else self._default_routes.get((method, resource))
        if default is not None and default.headers.isdisjoint(headers):
            best = default.route
        else:
            best = self._find_best_route(method, resource, query, headers)
        if best.operation is None:
            raise _not_implemented(best.name)
        if query:
            if _PART in query and best.name == "ListParts":
                raise _not_implemented(_PART)
            if "" in query.values() or not self._selectors[resource].isdisjoint(query):
                self._reject_subresources(best.operation, query, headers)
            if not best.query and method in ("PUT", "DELETE"):
                _reject_stray_parameters(method, resource, query)
        return best.operation

    def _reject_subresources(
        self, operation: Operation, query: Mapping[str, str], headers: Mapping[str, str]
    ) -> None:
        """Raise NotImplemented if the query may name a subresource other than the operation's own.

        An unknown parameter without a value may be a subresource that is newer than this program,
        so it never lets a request overwrite or delete a whole object or bucket. Other requests are
        rejected only if its name suggests a subresource. Web pages append arbitrary text to the
        URLs of their downloads and forms, and may also give a value to the name of a subresource.
        """
        method, resource = operation.match.method, operation.match.resource
        own = [text.partition("=")[0] for text in operation.match.query]
        is_from_sdk, is_read = _SDK_HEADER in headers, method in _READ_METHODS
        is_link = operation.is_object_read and not is_from_sdk
        is_from_page = is_link or operation.authenticates_itself
        known = _EXTENSION_PARAMETERS[resource] if is_from_page else self._selectors[resource]
        ordinary = _ALL_PARAMETERS if own or is_read else _ORDINARY_PARAMETERS
        for name in _find_possible_subresources(query, known, ordinary):
            if name in own or (name == "append" and is_read):
                continue
            if name in _BUCKET_ONLY_MESSAGES and operation.name == "GetObject":
                raise S3Error(ErrorCode.INVALID_REQUEST, _BUCKET_ONLY_MESSAGES[name])
            if (
                name in self._selectors[resource]
                or not (own or is_read)
                or (not is_link and _may_be_subresource(name, is_from_sdk=is_from_sdk))
            ):
                raise _not_implemented(name)

    def _find_best_route(
        self,
        method: str,
        resource: ResourceKind,
        query: Mapping[str, str],
        headers: Mapping[str, str],
    ) -> _Route:
        """Return the matching route that has the most requirements."""
        best: _Route | None = None
        for route in self._groups.get((method, resource), ()):
            if best is not None and route.rank < best.rank:
                break
            if route.matches(query, headers):
                if best is not None:
                    raise _conflict_error(best, route)
                best = route
        if best is None:
            raise _no_route_error(method, resource, query)
        return best


def _find_possible_subresources(
    query: Mapping[str, str], known: frozenset[str], ordinary: frozenset[str]
) -> list[str]:
    """Return the parameters that may select an operation. S3 reserves `x-*` for access logs.

    Of those that have a value, only the `known` ones count.
    """
    return [
        name
        for name, value in query.items()
        if name in known or not (value or name in ordinary or name.startswith(("x-", "X-")))
    ]


def _may_be_subresource(name: str, *, is_from_sdk: bool) -> bool:
    """Return whether an unknown parameter without a value is more than a cache buster.

    An AWS SDK is the first client to know a new subresource, and adds no parameters of its own.
    """
    if not name[:1].isalpha() or "cache" in name.lower():
        return False
    return is_from_sdk or name in _FOREIGN_SUBRESOURCES or bool(_COMPOUND_NAME.fullmatch(name))


def _conflict_error(first: _Route, second: _Route) -> S3Error:
    names = sorted({name for name, _ in first.query} | {name for name, _ in second.query})
    return S3Error(
        ErrorCode.INVALID_ARGUMENT,
        "Conflicting query string parameters: " + ", ".join(names),
        details={"ArgumentName": "ResourceType", "ArgumentValue": names[0] if names else ""},
    )


def _no_route_error(method: str, resource: ResourceKind, query: Mapping[str, str]) -> S3Error:
    if names := _find_possible_subresources(
        query, _EXTENSION_PARAMETERS[resource], _ALL_PARAMETERS
    ):
        return _not_implemented(names[0])
    return S3Error(
        ErrorCode.METHOD_NOT_ALLOWED, details={"Method": method, "ResourceType": resource.name}
    )


def _reject_stray_parameters(method: str, resource: ResourceKind, query: Mapping[str, str]) -> None:
    """Reject a write that names an upload, a part or a version, but would affect the whole resource."""
    if method != "PUT" or resource is not ResourceKind.OBJECT:
        if stray := _UPLOAD_PARAMETERS.intersection(query):
            raise _not_implemented(min(stray))
        return
    for name, without in (
        ("uploadId", " without partNumber"),
        ("partNumber", " without uploadId"),
        ("versionId", ""),
    ):
        if name in query:
            raise S3Error(
                ErrorCode.INVALID_ARGUMENT,
                f"This operation does not accept {name}{without}",
                details={"ArgumentName": name, "ArgumentValue": query[name]},
            )


def _not_implemented(what: str) -> S3Error:
    return S3Error(ErrorCode.NOT_IMPLEMENTED, f"{what} is not implemented by this server.")
