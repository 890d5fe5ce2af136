"""Routes a request to the most specific operation that matches it."""

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from gateway.operation import AnyOperation, Match, Resource
from gateway.s3.errors import ErrorCode, S3Error
from gateway.unsupported_operations import UNSUPPORTED, UnsupportedOperation

_PLAIN_ARGUMENTS: Final = frozenset(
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

_READS: Final = ("GET", "HEAD")
_NOT_OF_KEYS: Final = {
    "uploads": "Key is not expected for the GET method ?uploads subresource",
    "versions": "There is no such thing as the ?versions sub-resource for a key",
}
"""S3's error messages for listing subresources that are requested on an object key."""


class _Row(NamedTuple):
    rank: tuple[int, int]
    query: tuple[tuple[str, str | None], ...]
    headers: tuple[tuple[str, str | None], ...]
    name: str
    operation: AnyOperation | None
    """None for an S3 operation that Ostraka does not support."""

    def matches(self, query: Mapping[str, str], headers: Mapping[str, str]) -> bool:
        return _holds(self.query, query) and _holds(self.headers, headers)


class _Plain(NamedTuple):
    """The route for requests with no query and no routing header, which is the common case."""

    row: _Row
    headers: frozenset[str]
    """Headers that select a different route."""


def _holds(required: tuple[tuple[str, str | None], ...], present: Mapping[str, str]) -> bool:
    for name, value in required:
        found = present.get(name)
        if found is None or (value is not None and found != value and not _begins(found, value)):
            return False
    return True


def _begins(found: str, value: str) -> bool:
    """Return whether `value` is a pattern ending in "*" whose prefix matches `found`."""
    return value.endswith("*") and found.startswith(value[:-1])


def _row(match: Match, name: str, operation: AnyOperation | None) -> _Row:
    return _Row(
        rank=(len(match.query), len(match.headers)),
        query=tuple(_requirement(text) for text in match.query),
        headers=tuple(_requirement(text) for text in match.headers),
        name=name,
        operation=operation,
    )


def _requirement(text: str) -> tuple[str, str | None]:
    name, equals, value = text.partition("=")
    return name, value if equals else None


class Router:
    """Maps requests to operations. No two operations may have the same requirements."""

    def __init__(
        self,
        operations: Iterable[AnyOperation],
        unsupported: Iterable[UnsupportedOperation] = UNSUPPORTED,
    ) -> None:
        groups: dict[tuple[str, Resource], list[_Row]] = {}
        seen: dict[tuple[str, Resource, frozenset[str], frozenset[str]], str] = {}
        rows = [(operation.match, operation.name, operation) for operation in operations]
        for match, name, operation in (
            *rows,
            *((row.match, row.name, None) for row in unsupported),
        ):
            identity = (
                match.method,
                match.resource,
                frozenset(match.query),
                frozenset(match.headers),
            )
            other = seen.setdefault(identity, name)
            assert other == name, f"{other} and {name} match the same requests"
            groups.setdefault((match.method, match.resource), []).append(
                _row(match, name, operation)
            )
        for group in groups.values():
            group.sort(key=lambda row: row.rank, reverse=True)
        self._groups = {key: tuple(group) for key, group in groups.items()}
        self._subresources = frozenset(
            name
            for group in groups.values()
            for row in group
            for name, value in row.query
            if value is None and name not in _PLAIN_ARGUMENTS
        )
        self._plain = {
            key: _Plain(group[-1], frozenset(name for row in group for name, _ in row.headers))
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
    ) -> AnyOperation:
        """Return the operation that matches a request.

        Raises NotImplemented, MethodNotAllowed, or InvalidArgument for conflicting subresources.
        """
        if key is not None:
            resource = Resource.OBJECT
        else:
            resource = Resource.SERVICE if bucket is None else Resource.BUCKET
        plain = None if query else self._plain.get((method, resource))
        if plain is not None and plain.headers.isdisjoint(headers):
            best = plain.row
        else:
            best = self._best(method, resource, query, headers)
        if query and not best.query:
            self._refuse_subresources(method, resource, query)
            if method == "PUT" and resource is Resource.OBJECT:
                _refuse_stray_arguments(query)
        if best.operation is None:
            raise _not_offered(best.name)
        return best.operation

    def _refuse_subresources(
        self, method: str, resource: Resource, query: Mapping[str, str]
    ) -> None:
        """Raise NotImplemented if the query names an unsupported subresource.

        Reads reject only known S3 subresources, because web pages append arbitrary cache-busting
        parameters to URLs. Writes reject every unknown parameter without a value: it may be a
        subresource newer than this program, and ignoring it would overwrite or delete the object.
        """
        for name, value in query.items():
            if value or name in _PLAIN_ARGUMENTS or name.startswith("X-Amz-"):
                continue
            if name in _NOT_OF_KEYS and resource is Resource.OBJECT and method == "GET":
                raise S3Error(ErrorCode.INVALID_REQUEST, _NOT_OF_KEYS[name])
            if name in self._subresources or method not in _READS:
                raise _not_offered(name)

    def _best(
        self, method: str, resource: Resource, query: Mapping[str, str], headers: Mapping[str, str]
    ) -> _Row:
        """Return the matching route that has the most requirements."""
        best: _Row | None = None
        for row in self._groups.get((method, resource), ()):
            if best is not None and row.rank < best.rank:
                break
            if row.matches(query, headers):
                if best is not None:
                    raise _conflict(best, row)
                best = row
        if best is None:
            raise _no_row(method, resource, query)
        return best


def _conflict(first: _Row, second: _Row) -> S3Error:
    names = sorted({name for name, _ in first.query} | {name for name, _ in second.query})
    return S3Error(
        ErrorCode.INVALID_ARGUMENT,
        "Conflicting query string parameters: " + ", ".join(names),
        details={"ArgumentName": "ResourceType", "ArgumentValue": names[0] if names else ""},
    )


def _no_row(method: str, resource: Resource, query: Mapping[str, str]) -> S3Error:
    if any(value == "" and name not in _PLAIN_ARGUMENTS for name, value in query.items()):
        return _not_offered(next(iter(query)))
    return S3Error(
        ErrorCode.METHOD_NOT_ALLOWED,
        details={"Method": method, "ResourceType": resource.name},
    )


def _refuse_stray_arguments(query: Mapping[str, str]) -> None:
    """Reject an incomplete UploadPart or a PUT to a version, which must not run as PutObject."""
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


def _not_offered(what: str) -> S3Error:
    return S3Error(
        ErrorCode.NOT_IMPLEMENTED,
        f"{what} is not implemented by this server.",
    )
