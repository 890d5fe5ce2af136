"""The console's client for the S3, IAM and admin APIs. It signs requests as the signed-in user."""

import contextlib
import json
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import replace
from typing import Any, Final, TypeVar
from urllib.parse import urlencode, urlsplit

from gateway.domain.policy.principals import INVALID_PRINCIPAL_MESSAGE
from gateway.domain.policy.validation import (
    validate_bucket_policy,
    validate_identity_policy,
    validate_trust_policy,
)
from gateway.http_client.documents import parse_error
from gateway.http_client.s3_client import (
    RemoteRequestError,
    RemoteResponse,
    S3Client,
    presigned_url,
)
from gateway.s3.errors import S3Error
from gateway.s3.signing import SigningCredentials
from gateway.s3.xml import document, element
from ops.admin.api.auth import REGION as ADMIN_REGION
from ops.admin.errors import Notice
from ops.console import responses
from ops.console.errors import describe_error, notice_text
from ops.console.responses import Bucket, FolderPage, VersionPage
from ops.console.session import Session
from ops.text.language import translate
from ops.text.policies import (
    PolicyRejected,
    PolicyValidator,
    check_policy,
    describe_missing_principal,
)
from placement.runtime.clock import Clock

PAGE_KEYS: Final = 200
EMPTY_PAGES_MAX: Final = 100
"""How many empty pages one listing skips. Only listings of a bucket's past state have them."""
RESPONSE_SIZE_BYTES_MAX: Final = 64 << 20
"""The response size limit. 1,000 versions can take 4 MB, and a poll of live requests more."""
PREVIEW_URL_STABLE_SECONDS: Final = 600
"""How long a preview keeps its URL, so that browsers revalidate it instead of loading it again."""
Query = tuple[tuple[str, str], ...]
T = TypeVar("T")
_HEAD_ERROR_CODES: Final = {403: "AccessDenied", 404: "NoSuchKey", 405: "MethodNotAllowed"}
"""The error code to assume for each status of a HEAD response, which has no body."""


class ConsoleError(Exception):
    """An error to show the user: invalid input, a store error, or an unreachable store (502)."""

    def __init__(self, status: int, code: str, message: str, store_message: str = "") -> None:
        """`message` is the text for the user, and `store_message` is the store's original text."""
        super().__init__(message or code or f"the store responded with status {status}")
        self.status, self.code, self.store_message = status, code, store_message


class CredentialsInvalid(Exception):
    """The store no longer accepts the session's credentials, so the user must sign in again."""

    def __init__(self, error: ConsoleError, note_key: str = "login.credentials_invalid") -> None:
        super().__init__(str(error))
        self.error, self.note_key = error, note_key


_INVALID_CREDENTIAL_CODES: Final = (
    *("ExpiredToken", "ExpiredTokenException", "InvalidAccessKeyId"),
    *("InvalidClientTokenId", "InvalidToken"),
)


class StoreEndpoints:
    """The URLs of the store's S3 and admin ports. `admin_url` is "" if it is not configured.

    `public_endpoint` is the S3 URL that browsers use. `pinned_certificate` is the path of the
    store's certificate, for a certificate that no trusted CA has signed.
    """

    def __init__(
        self,
        endpoint: str,
        admin_url: str,
        region: str,
        *,
        public_endpoint: str = "",
        pinned_certificate: str = "",
    ) -> None:
        self.endpoint = endpoint.rstrip("/")
        self.admin_url = admin_url.rstrip("/")
        self.region = region
        self.pinned_certificate = pinned_certificate
        self._public_endpoint = public_endpoint.rstrip("/")

    def public_endpoint(self, host: str) -> str:
        """Return the S3 URL for a browser that reached the console at `host`.

        A loopback endpoint means that the store runs on the console's machine, so `host` replaces
        it.
        """
        if self._public_endpoint:
            return self._public_endpoint
        parts = urlsplit(self.endpoint)
        if parts.hostname not in ("127.0.0.1", "::1", "localhost") or not host:
            return self.endpoint
        name = f"[{host}]" if ":" in host else host
        return f"{parts.scheme}://{name}" + (f":{parts.port}" if parts.port else "")


class StoreClient:
    """A client for the store that serves one browser request and must be closed afterward.

    Every call can raise ConsoleError or CredentialsInvalid.
    """

    def __init__(
        self, endpoints: StoreEndpoints, session: Session, clock: Clock, host: str = ""
    ) -> None:
        """`host` is the host name at which the browser reached the console."""
        self._endpoints = endpoints
        self._host = host
        self._session = session
        self.clock = clock
        self._credentials = SigningCredentials(
            session.access_key, session.secret_key, endpoints.region, session.token
        )
        self._s3 = self._create_client(endpoints.endpoint, self._credentials)

    def close(self) -> None:
        self._s3.close()

    def copy(self) -> StoreClient:
        """Return a client with its own connections, for a response that outlives its handler."""
        return StoreClient(self._endpoints, self._session, self.clock, self._host)

    def _create_client(self, url: str, credentials: SigningCredentials) -> S3Client:
        return S3Client(
            url,
            credentials,
            self.clock,
            pinned_certificate=self._endpoints.pinned_certificate,
            response_size_bytes_max=RESPONSE_SIZE_BYTES_MAX,
            is_direct=True,
        )

    async def get(
        self, parser: Callable[[bytes], T], query: Query, bucket: str | None, key: str | None = None
    ) -> T:
        """Send a GET request to the S3 port, and parse the body of its response."""
        return parse_response(parser, (await self.request("GET", bucket, key, query=query)).body)

    # Buckets

    async def list_buckets(
        self, prefix: str = "", token: str = "", limit: int = 1
    ) -> tuple[tuple[Bucket, ...], str]:
        """Return one page of the account's buckets, and the next page's token if there is one."""
        query = nonempty_query(
            {"max-buckets": str(limit), "prefix": prefix, "continuation-token": token}
        )
        return await self.get(responses.parse_buckets, query, None)

    async def create_bucket(self, name: str, *, locked: bool) -> None:
        """Create a bucket, failing if it exists. `locked` enables object lock and versioning."""
        existing: tuple[Bucket, ...] = ()
        with contextlib.suppress(ConsoleError):  # Creating may be allowed even if listing is not.
            existing, _ = await self.list_buckets(name)
        if [bucket.name for bucket in existing] == [name]:  # S3 would report success.
            raise _error_for(409, "BucketAlreadyOwnedByYou", "")
        headers = {"x-amz-bucket-object-lock-enabled": "true"} if locked else {}
        await self.request("PUT", name, headers=headers)

    async def get_versioning(self, bucket: str) -> str:
        """Return a bucket's versioning state: "Enabled", "Suspended", or "" if never enabled."""
        return await self.get(responses.parse_versioning, (("versioning", ""),), bucket)

    async def is_public(self, bucket: str) -> bool:
        """Return whether a bucket's policy or ACL grants access to everyone."""
        return await self.get(responses.parse_is_public, (("policyStatus", ""),), bucket)

    async def set_versioning(self, bucket: str, *, enabled: bool) -> None:
        """Enable or suspend versioning. Once enabled, it cannot be turned off completely."""
        status = element("Status", "Enabled" if enabled else "Suspended")
        body = document("VersioningConfiguration", (status,))
        await self.request("PUT", bucket, query=(("versioning", ""),), body=body)

    async def get_setting(self, bucket: str, name: str) -> str:
        """Return a bucket configuration as indented text, or "" if it is not set."""
        try:
            return await self.get(responses.format_setting, ((name, ""),), bucket)
        except ConsoleError as error:
            if error.status == 404 and error.code != "NoSuchBucket":
                return ""
            raise

    async def set_setting(
        self, bucket: str, name: str, text: str, headers: Mapping[str, str] | None = None
    ) -> None:
        """Save a bucket configuration, or delete it if `text` is empty."""
        if name == "policy" and text.strip():
            text = _check_policy(text, lambda document: validate_bucket_policy(document, bucket))
        text = text.strip() or responses.EMPTY_SETTINGS.get(name, "")
        method, query = "PUT" if text else "DELETE", ((name, ""),)
        try:
            await self.request(method, bucket, query=query, body=text.encode(), headers=headers)
        except ConsoleError as error:
            if error.store_message == INVALID_PRINCIPAL_MESSAGE:
                raise _policy_error(
                    describe_missing_principal(text, is_trust_policy=False)
                ) from error
            raise

    # Objects

    async def list_folder(
        self,
        bucket: str,
        prefix: str,
        token: str,
        *,
        deleted: bool = False,
        is_flat: bool = False,
        limit: int = PAGE_KEYS,
    ) -> FolderPage:
        """List one page of the objects and subfolders under a prefix.

        `deleted` includes deleted objects that still have versions. `is_flat` lists subfolders
        recursively, and makes the page token the last key.
        """
        query: Query = (("encoding-type", "url"), ("max-keys", str(limit)), ("prefix", prefix))
        query += () if is_flat else (("delimiter", "/"),)
        if deleted:
            query += ("versions", ""), *((("key-marker", token),) if token else ())
            return await self.get(responses.parse_latest_versions, query, bucket)
        query += (("list-type", "2"),)
        after = "start-after" if is_flat else "continuation-token"
        for _ in range(EMPTY_PAGES_MAX):
            position = ((after, token),) if token else ()
            page = await self.get(responses.parse_folder, query + position, bucket)
            if page.objects or page.prefixes or not page.next_token:
                break
            after, token = "continuation-token", page.next_token
        if is_flat and page.next_token:
            if not page.objects:
                raise ConsoleError(400, "", translate("history.too_many_newer"))
            return replace(page, next_token=page.objects[-1].key)
        return page

    async def list_versions(self, bucket: str, key: str, after: str) -> VersionPage:
        """List a page of a key's versions, newest first, starting after the version `after`."""
        query = (
            *(("versions", ""), ("encoding-type", "url")),
            *(("max-keys", str(PAGE_KEYS)), ("prefix", key)),
            *((("key-marker", key), ("version-id-marker", after)) if after else ()),
        )
        return await self.get(lambda body: responses.parse_key_versions(body, key), query, bucket)

    async def head_object(self, bucket: str, key: str, version: str) -> dict[str, str]:
        """Return the response headers of HeadObject, including checksums."""
        headers = {"x-amz-checksum-mode": "ENABLED"}
        response = await self.request("HEAD", bucket, key, version_query(version), headers=headers)
        if "last-modified" not in response.headers:
            raise ConsoleError(502, "", translate("invalid_response"))
        return response.headers

    async def get_tags(self, bucket: str, key: str, version: str) -> tuple[tuple[str, str], ...]:
        query = (("tagging", ""), *version_query(version))
        return await self.get(responses.parse_tags, query, bucket, key)

    async def upload(
        self,
        bucket: str,
        key: str,
        headers: Mapping[str, str],
        body: AsyncIterator[bytes],
        size_bytes: int,
        query: Query = (),
    ) -> str:
        """Stream an object, or one part of a multipart upload, to the store and return its ETag."""
        response = await self.request("PUT", bucket, key, query, body, size_bytes, headers)
        return response.headers.get("etag", "")

    async def delete(self, bucket: str, key: str, version: str = "", *, etag: str = "") -> bool:
        """Delete an object or version, and return whether a delete marker was created or removed.

        If `etag` is set, the deletion succeeds only while the object has that ETag.
        """
        headers = {"if-match": etag} if etag else None
        response = await self.request(
            "DELETE", bucket, key, version_query(version), headers=headers
        )
        return response.headers.get("x-amz-delete-marker") == "true"

    def presign(
        self, bucket: str, key: str, version: str, seconds: int, *, served_as: str = ""
    ) -> str:
        """Return a presigned GET URL for an object that is valid for `seconds`.

        `served_as` is a media type for inline display, or "attachment" for a download.
        """
        _reject_empty_names(bucket, key)
        if {".", ".."} & set(key.split("/")):
            raise ConsoleError(400, "", translate("object.dot_segments"))
        query, stable_seconds = version_query(version), 1
        if served_as == "attachment":
            query = (*query, ("response-content-disposition", "attachment"))
        elif served_as:
            # An SVG runs its scripts in a tab of its own. As an attachment, only <img> shows it.
            disposition = "attachment" if served_as == "image/svg+xml" else "inline"
            overrides = (
                ("response-cache-control", "private, no-cache"),
                ("response-content-disposition", disposition),
                ("response-content-type", served_as),
            )
            query, stable_seconds = (*query, *overrides), PREVIEW_URL_STABLE_SECONDS
        return presigned_url(
            self.public_endpoint,
            self._credentials,
            self.clock,
            bucket,
            key,
            query,
            seconds=seconds,
            stable_seconds=stable_seconds,
        )

    @property
    def access_key(self) -> str:
        return self._session.access_key

    @property
    def is_operator(self) -> bool:
        """Whether the admin API accepts the session's credentials."""
        return bool(self._session.is_operator)

    @property
    def can_manage_users(self) -> bool:
        return self._session.can_manage_users

    @property
    def is_ldap_user(self) -> bool:
        return self._session.is_ldap_user

    @property
    def is_root(self) -> bool:
        """Whether the session has the account's root credentials, which allow everything."""
        return self._session.is_root

    @property
    def region(self) -> str:
        return self._endpoints.region

    @property
    def public_endpoint(self) -> str:
        """The URL at which the current browser can reach the S3 port."""
        return self._endpoints.public_endpoint(self._host)

    # IAM

    async def iam(self, action: str, **parameters: str) -> dict[str, Any]:
        """Return the result of an IAM action or GetCallerIdentity. Empty lists appear as ""."""
        field = "AssumeRolePolicyDocument" if action == "CreateRole" else "PolicyDocument"
        is_trust_policy = action in ("CreateRole", "UpdateAssumeRolePolicy")
        if field in parameters:
            validate = validate_trust_policy if is_trust_policy else validate_identity_policy
            parameters[field] = _check_policy(parameters[field], validate)
        service, version = ("iam", "2010-05-08")
        if action == "GetCallerIdentity":
            service, version = ("sts", "2011-06-15")
        credentials = self._credentials._replace(service=service)
        client = self._create_client(self._endpoints.endpoint, credentials)
        form = urlencode({"Action": action, "Version": version, **parameters}).encode()
        headers = {"content-type": "application/x-www-form-urlencoded"}
        with contextlib.closing(client):
            response = await _await_response(client.request("POST", "", headers=headers, body=form))
        if response.status >= 300:
            code, message = parse_error(response.body)
            if is_trust_policy and message == INVALID_PRINCIPAL_MESSAGE:
                raise _policy_error(
                    describe_missing_principal(parameters[field], is_trust_policy=True)
                )
            raise _error_for(response.status, code, message)
        return parse_response(lambda body: responses.parse_iam_result(body, action), response.body)

    # Admin API

    async def admin_request(
        self, method: str, path: str, payload: dict[str, Any] | None = None, query: Query = ()
    ) -> Any:
        """Send a request to the admin API and return its decoded JSON. `path` omits "/api/"."""
        if not self._endpoints.admin_url:
            raise ConsoleError(404, "", translate("admin_not_configured"))
        credentials = self._credentials._replace(region=ADMIN_REGION)
        client = self._create_client(self._endpoints.admin_url, credentials)
        body = b"" if payload is None else json.dumps(payload).encode()
        with contextlib.closing(client):
            headers = {"content-type": "application/json"}
            request = client.request(method, "api", path, query, headers, body)
            response = await _await_response(request, "admin_unreachable")
        if response.status >= 300:
            details: Any = None
            with contextlib.suppress(ValueError):  # A proxy may send an HTML error page.
                details = json.loads(response.body)
            details = details if isinstance(details, dict) else {}
            code, message = details.get("code", ""), details.get("message", "")
            if code == "DriveChangeRefused":
                text = notice_text(
                    Notice(details.get("reason", ""), message, details.get("values", {}))
                )
            else:
                text = describe_error(code, message)
            error = ConsoleError(response.status, code, text, message)
            if self.is_operator and details.get("reason") == "not_root":
                raise CredentialsInvalid(error, "login.rights_ended")
            if self.is_operator and code in _INVALID_CREDENTIAL_CODES:
                raise CredentialsInvalid(error)
            raise error
        return None if response.status == 204 else parse_response(json.loads, response.body)

    async def request(
        self,
        method: str,
        bucket: str | None = None,
        key: str | None = None,
        query: Query = (),
        body: bytes | AsyncIterator[bytes] = b"",
        size_bytes: int = 0,
        headers: Mapping[str, str] | None = None,
    ) -> RemoteResponse:
        """Send one S3 request, raising an error for any status of 300 or more.

        Pass None, not "", for an absent `bucket` or `key`.
        """
        _reject_empty_names(bucket, key)
        response = await _await_response(
            self._s3.request(method, bucket or "", key or "", query, headers, body, size_bytes)
        )
        if response.status >= 300:
            code, message = parse_error(response.body)
            raise _error_for(
                response.status, code or _HEAD_ERROR_CODES.get(response.status, ""), message
            )
        return response


async def result_or_default[T, D](
    request: Awaitable[T], default: D, *, on: str | int = ""
) -> T | D:
    """Return a request's result, or `default` if it raises ConsoleError.

    With `on`, only that error code or HTTP status gives the default, and other errors are raised.
    """
    try:
        return await request
    except ConsoleError as error:
        if on and on not in (error.code, error.status):
            raise
        return default


async def _await_response(
    request: Awaitable[RemoteResponse], text: str = "store_unreachable"
) -> RemoteResponse:
    """Await a response. `text` is the translation key of the error if the store is unreachable."""
    try:
        return await request
    except RemoteRequestError as error:
        raise ConsoleError(502, "", translate(text, reason=error)) from error


def _error_for(status: int, code: str, message: str) -> ConsoleError | CredentialsInvalid:
    error = ConsoleError(status, code, describe_error(code, message), message)
    return CredentialsInvalid(error) if code in _INVALID_CREDENTIAL_CODES else error


def _check_policy(text: str, validate: PolicyValidator) -> str:
    """Return a policy's text to send to the store, or raise a ConsoleError that locates its fault."""
    try:
        return check_policy(text, validate)
    except PolicyRejected as error:
        raise _policy_error(str(error)) from None


def _policy_error(reason: str) -> ConsoleError:
    return ConsoleError(400, "", translate("errors.MalformedPolicy", message=reason))


def nonempty_query(parameters: Mapping[str, str]) -> Query:
    return tuple((name, value) for name, value in parameters.items() if value)


def version_query(version: str) -> Query:
    """Return the versionId query parameter, or no parameters if `version` is empty."""
    return (("versionId", version),) if version else ()


def _reject_empty_names(*names: str | None) -> None:
    """Reject empty names, because a request with an empty key would address the bucket itself."""
    if "" in names:
        raise ConsoleError(400, "", translate("name_missing"))


def parse_response[T](parser: Callable[[bytes], T], body: bytes) -> T:
    """Apply a parser to a response body, raising ConsoleError (502) if the body is malformed."""
    try:
        return parser(body)
    except (S3Error, KeyError, ValueError) as error:
        raise ConsoleError(502, "", translate("invalid_response")) from error
