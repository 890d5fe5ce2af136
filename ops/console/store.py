"""The console's client for the S3, IAM and admin APIs. It signs requests as the signed-in user."""

import contextlib
import json
from collections.abc import AsyncIterator, Callable, Mapping
from dataclasses import replace
from typing import Any, Final, TypeVar
from urllib.parse import urlencode, urlsplit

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
from ops.console import responses as answers
from ops.console.errors import explained, notice_text
from ops.console.responses import Bucket, Folder, Versions
from ops.console.session import Session
from ops.text.language import say
from placement.runtime.clock import Clock

PAGE_KEYS: Final = 200
ANSWER_SIZE_BYTES_MAX: Final = 64 << 20
"""The response size limit. A listing of 1,000 versions with long keys takes 4 MB, and two seconds
of live requests from a busy store take more.
"""
Query = tuple[tuple[str, str], ...]
T = TypeVar("T")
_UNSAID: Final = {403: "AccessDenied", 404: "NoSuchKey", 405: "MethodNotAllowed"}
"""The error code to assume for each status of a HEAD response, which has no body."""


class Refused(Exception):
    """An error to show the user: invalid input, a store error, or an unreachable store (502)."""

    def __init__(self, status: int, code: str, message: str, told: str = "") -> None:
        """`message` is the text for the user, and `store_message` is the store's original text."""
        super().__init__(message or code or f"the store responded with status {status}")
        self.status, self.code, self.told = status, code, told


class CredentialsOver(Exception):
    """The store no longer accepts the session's credentials, so the user must sign in again."""

    def __init__(self, refused: Refused) -> None:
        super().__init__(str(refused))
        self.refused = refused


_OVER: Final = (
    *("ExpiredToken", "ExpiredTokenException", "InvalidAccessKeyId"),
    *("InvalidClientTokenId", "InvalidToken"),
)


class Place:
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
        trusted: str = "",
    ) -> None:
        self.endpoint = endpoint.rstrip("/")
        self.admin_url = admin_url.rstrip("/")
        self.region = region
        self.trusted = trusted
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


class Store:
    """A client for the store that serves one browser request and must be closed afterward.

    Every call can raise Refused. All except admin requests can also raise CredentialsOver.
    """

    def __init__(self, place: Place, session: Session, clock: Clock, host: str = "") -> None:
        """`host` is the host name at which the browser reached the console."""
        self._place = place
        self._host = host
        self._session = session
        self._clock = clock
        self._signatory = SigningCredentials(
            session.access_key, session.secret_key, place.region, session.token
        )
        self._s3 = self._client(place.endpoint, self._signatory)

    def close(self) -> None:
        self._s3.close()

    def _client(self, url: str, signatory: SigningCredentials) -> S3Client:
        return S3Client(
            url,
            signatory,
            self._clock,
            pinned_certificate=self._place.trusted,
            response_size_bytes_max=ANSWER_SIZE_BYTES_MAX,
        )

    # Buckets

    async def buckets(
        self, prefix: str = "", token: str = "", limit: int = 1
    ) -> tuple[tuple[Bucket, ...], str]:
        """Return one page of the account's buckets, and the next page's token ("" on the last
        page).
        """
        query = (
            ("max-buckets", str(limit)),
            *((("prefix", prefix),) if prefix else ()),
            *((("continuation-token", token),) if token else ()),
        )
        return read(answers.buckets_in, (await self.ask("GET", query=query)).body)

    async def create_bucket(self, name: str, *, locked: bool) -> None:
        """Create a bucket, failing if it exists. `locked` enables object lock and versioning."""
        same: tuple[Bucket, ...] = ()
        with contextlib.suppress(Refused):  # Creating may be allowed even if listing is not.
            same, _ = await self.buckets(name)
        if [bucket.name for bucket in same] == [name]:  # S3 would report success.
            raise _refusal(409, "BucketAlreadyOwnedByYou", "")
        headers = {"x-amz-bucket-object-lock-enabled": "true"} if locked else {}
        await self.ask("PUT", name, headers=headers)

    async def delete_bucket(self, name: str) -> None:
        await self.ask("DELETE", name)

    async def versioning(self, bucket: str) -> str:
        """Return a bucket's versioning state: "Enabled", "Suspended", or "" if never enabled."""
        found = await self.ask("GET", bucket, query=(("versioning", ""),))
        return read(answers.versioning_in, found.body)

    async def is_public(self, bucket: str) -> bool:
        """Return whether a bucket's policy or ACL grants access to everyone."""
        found = await self.ask("GET", bucket, query=(("policyStatus", ""),))
        return (
            read(lambda body: answers.text_in(body, "IsPublic", "PolicyStatus"), found.body)
            == "true"
        )

    async def set_versioning(self, bucket: str, *, enabled: bool) -> None:
        """Enable or suspend versioning. Once enabled, it cannot be turned off completely."""
        status = element("Status", "Enabled" if enabled else "Suspended")
        body = document("VersioningConfiguration", (status,))
        await self.ask("PUT", bucket, query=(("versioning", ""),), body=body)

    async def setting(self, bucket: str, name: str) -> str:
        """Return a bucket configuration as indented text, or "" if it is not set."""
        try:
            found = await self.ask("GET", bucket, query=((name, ""),))
        except Refused as refused:
            if refused.status == 404 and refused.code != "NoSuchBucket":
                return ""
            raise
        return read(answers.setting_in, found.body)

    async def set_setting(self, bucket: str, name: str, text: str) -> None:
        """Save a bucket configuration, or delete it if `text` is empty."""
        text = text.strip() or answers.EMPTY.get(name, "")
        method = "PUT" if text else "DELETE"
        await self.ask(method, bucket, query=((name, ""),), body=text.encode())

    # Objects

    async def folder(
        self,
        bucket: str,
        prefix: str,
        token: str,
        *,
        deleted: bool = False,
        is_flat: bool = False,
        limit: int = PAGE_KEYS,
    ) -> Folder:
        """List one page of the objects and subfolders under a prefix.

        `deleted` includes deleted objects that still have versions. `is_flat` lists subfolders
        recursively, and makes the page token the last key.
        """
        query: Query = (("encoding-type", "url"), ("max-keys", str(limit)), ("prefix", prefix))
        query += () if is_flat else (("delimiter", "/"),)
        if deleted:
            query += ("versions", ""), *((("key-marker", token),) if token else ())
            return read(answers.latest_in, (await self.ask("GET", bucket, query=query)).body)
        after = "start-after" if is_flat else "continuation-token"
        query += ("list-type", "2"), *(((after, token),) if token else ())
        found = read(answers.folder_in, (await self.ask("GET", bucket, query=query)).body)
        if is_flat and found.following:
            return replace(found, following=found.objects[-1].key)
        return found

    async def versions(self, bucket: str, key: str, after: str) -> Versions:
        """List one page of a key's versions, newest first, starting after the version `after` if
        set.
        """
        query = (
            *(("versions", ""), ("encoding-type", "url")),
            *(("max-keys", str(PAGE_KEYS)), ("prefix", key)),
            *((("key-marker", key), ("version-id-marker", after)) if after else ()),
        )
        found = await self.ask("GET", bucket, query=query)
        return read(lambda body: answers.versions_in(body, key), found.body)

    async def head(self, bucket: str, key: str, version: str) -> dict[str, str]:
        """Return the response headers of HeadObject, including checksums."""
        headers = {"x-amz-checksum-mode": "ENABLED"}
        answer = await self.ask("HEAD", bucket, key, of_version(version), headers=headers)
        if "last-modified" not in answer.headers:
            raise Refused(502, "", say("invalid_response"))
        return answer.headers

    async def tags(self, bucket: str, key: str, version: str) -> tuple[tuple[str, str], ...]:
        found = await self.ask("GET", bucket, key, (("tagging", ""), *of_version(version)))
        return read(answers.tags_in, found.body)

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
        answer = await self.ask("PUT", bucket, key, query, body, size_bytes, headers)
        return answer.headers.get("etag", "")

    async def delete(self, bucket: str, key: str, version: str = "", *, etag: str = "") -> bool:
        """Delete an object or version, and return whether a delete marker was created or removed.

        If `etag` is set, the deletion succeeds only while the object has that ETag.
        """
        headers = {"if-match": etag} if etag else None
        answer = await self.ask("DELETE", bucket, key, of_version(version), headers=headers)
        return answer.headers.get("x-amz-delete-marker") == "true"

    def link(
        self, bucket: str, key: str, version: str, seconds: int, *, served_as: str = ""
    ) -> str:
        """Return a presigned GET URL for an object that is valid for `seconds`.

        `served_as` is a media type for inline display, or "attachment" for a download.
        """
        _demand_names(bucket, key)
        if {".", ".."} & set(key.split("/")):
            raise Refused(400, "", say("object.dot_segments"))
        query = of_version(version)
        if served_as == "attachment":
            query = (*query, ("response-content-disposition", "attachment"))
        elif served_as:
            shown = (
                ("response-content-disposition", "inline"),
                ("response-content-type", served_as),
            )
            query = (*query, *shown)
        url, signatory = self.public_endpoint, self._signatory
        return presigned_url(url, signatory, self._clock, bucket, key, query, seconds=seconds)

    @property
    def access_key(self) -> str:
        return self._session.access_key

    @property
    def operates(self) -> bool:
        """Whether the admin API accepts the session's credentials."""
        return bool(self._session.operates)

    @property
    def manages(self) -> bool:
        """Whether the session is allowed to list IAM users."""
        return self._session.manages

    @property
    def is_root(self) -> bool:
        """Whether the session has the account's root credentials, which allow everything."""
        return self._session.is_root

    @property
    def is_temporary(self) -> bool:
        """Whether the credentials are temporary, in which case presigned URLs expire with them."""
        return bool(self._session.token)

    @property
    def public_endpoint(self) -> str:
        """The URL at which the current browser can reach the S3 port."""
        return self._place.public_endpoint(self._host)

    # IAM

    async def iam(self, action: str, **parameters: str) -> dict[str, Any]:
        """Call an IAM action, or STS GetCallerIdentity, and return its result. Empty lists are
        "".
        """
        service, version = ("iam", "2010-05-08")
        if action == "GetCallerIdentity":
            service, version = ("sts", "2011-06-15")
        signatory = self._signatory._replace(service=service)
        client = self._client(self._place.endpoint, signatory)
        form = urlencode({"Action": action, "Version": version, **parameters}).encode()
        headers = {"content-type": "application/x-www-form-urlencoded"}
        try:
            answer = await client.request("POST", "", headers=headers, body=form)
        except RemoteRequestError as error:
            raise Refused(502, "", say("store_unreachable", reason=error)) from error
        finally:
            client.close()
        if answer.status >= 300:
            raise _refusal(answer.status, *answers.refusal_in(answer.body))
        return read(lambda body: answers.result_in(body, action), answer.body)

    # Admin API (root only)

    async def administer(
        self, method: str, path: str, told: dict[str, Any] | None = None, query: Query = ()
    ) -> Any:
        """Send a request to the admin API and return its decoded JSON. `path` omits "/api/"."""
        if not self._place.admin_url:
            raise Refused(404, "", say("admin_not_configured"))
        signatory = self._signatory._replace(region=ADMIN_REGION)
        client = self._client(self._place.admin_url, signatory)
        body = b"" if told is None else json.dumps(told).encode()
        try:
            answer = await client.request(
                method, "api", path, query, {"content-type": "application/json"}, body
            )
        except RemoteRequestError as error:
            raise Refused(502, "", say("admin_unreachable", reason=error)) from error
        finally:
            client.close()
        if answer.status >= 300:
            found: Any = None
            with contextlib.suppress(ValueError):  # A proxy may send an HTML error page.
                found = json.loads(answer.body)
            found = found if isinstance(found, dict) else {}
            code, message = found.get("code", ""), found.get("message", "")
            if code == "DriveChangeRefused":
                text = notice_text(
                    Notice(found.get("reason", ""), message, found.get("values", {}))
                )
            else:
                text = explained(code, message)
            raise Refused(answer.status, code, text, message)
        return read(json.loads, answer.body)

    async def ask(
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
        _demand_names(bucket, key)
        try:
            answer = await self._s3.request(
                method, bucket or "", key or "", query, headers, body, size_bytes
            )
        except RemoteRequestError as error:
            raise Refused(502, "", say("store_unreachable", reason=error)) from error
        if answer.status >= 300:
            code, message = answers.refusal_in(answer.body)
            raise _refusal(answer.status, code or _UNSAID.get(answer.status, ""), message)
        return answer


def _refusal(status: int, code: str, message: str) -> Refused | CredentialsOver:
    refused = Refused(status, code, explained(code, message), message)
    return CredentialsOver(refused) if code in _OVER else refused


def of_version(version: str) -> Query:
    """Return the versionId query parameter, or no parameters if `version` is empty."""
    return (("versionId", version),) if version else ()


def _demand_names(*names: str | None) -> None:
    """Reject empty names, because a request with an empty key would address the bucket itself."""
    if "" in names:
        raise Refused(400, "", say("name_missing"))


def read(reader: Callable[[bytes], T], body: bytes) -> T:
    """Apply a parser to a response body, raising Refused (502) if the body is malformed."""
    try:
        return reader(body)
    except (S3Error, KeyError, ValueError) as error:
        raise Refused(502, "", say("invalid_response")) from error
