"""The console's client of the store: S3 and admin requests, signed by the signed-in user."""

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
"""Of 1,000 versions with long names there are 4 MB, and of the requests of two busy seconds some more."""
Query = tuple[tuple[str, str], ...]
T = TypeVar("T")
_UNSAID: Final = {403: "AccessDenied", 404: "NoSuchKey", 405: "MethodNotAllowed"}
"""The codes of answers to HEAD, which have no body."""


class Refused(Exception):
    """The store refuses, in its own words, or cannot be reached (status 502)."""

    def __init__(self, status: int, code: str, message: str, told: str = "") -> None:
        """`told` is what the store said, where `message` explains it."""
        super().__init__(message or code or f"the store answered {status}")
        self.status, self.code, self.told = status, code, told


class CredentialsOver(Exception):
    """The store no longer takes the credentials, in its own words: sign in again."""

    def __init__(self, refused: Refused) -> None:
        super().__init__(str(refused))
        self.refused = refused


_OVER: Final = (
    *("ExpiredToken", "ExpiredTokenException", "InvalidAccessKeyId"),
    *("InvalidClientTokenId", "InvalidToken"),
)


class Place:
    """Where the store is: its S3 port, and its admin port ("": none). `public_endpoint` is the S3 port as
    browsers reach it, and `trusted` the file of the store's certificate, if no authority vouches for it."""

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
        """For a browser that reached the console at that host: a store on our machine is there, too."""
        if self._public_endpoint:
            return self._public_endpoint
        parts = urlsplit(self.endpoint)
        if parts.hostname not in ("127.0.0.1", "::1", "localhost") or not host:
            return self.endpoint
        name = f"[{host}]" if ":" in host else host
        return f"{parts.scheme}://{name}" + (f":{parts.port}" if parts.port else "")


class Store:
    """For one request of a browser; `close` it then. Every call raises Refused and, but for those of the
    admin port, CredentialsOver."""

    def __init__(self, place: Place, session: Session, clock: Clock, host: str = "") -> None:
        """`host` is where the browser reached us."""
        self._place = place
        self._host = host
        self._session = session
        self._clock = clock
        self._signatory = SigningCredentials(
            session.access_key, session.secret_key, place.region, session.token
        )
        self._s3 = self._client(place.endpoint, self._signatory)

    def close(self) -> None:
        """After the last call."""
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
        """Some of the account's, and the token of the next page, or ""."""
        query = (
            ("max-buckets", str(limit)),
            *((("prefix", prefix),) if prefix else ()),
            *((("continuation-token", token),) if token else ()),
        )
        return read(answers.buckets_in, (await self.ask("GET", query=query)).body)

    async def create_bucket(self, name: str, *, locked: bool) -> None:
        """A new one. Object lock brings versioning."""
        same: tuple[Bucket, ...] = ()
        with contextlib.suppress(Refused):  # who may not list them may still make one
            same, _ = await self.buckets(name)
        if [bucket.name for bucket in same] == [name]:  # S3 would say yes
            raise _refusal(409, "BucketAlreadyOwnedByYou", "")
        headers = {"x-amz-bucket-object-lock-enabled": "true"} if locked else {}
        await self.ask("PUT", name, headers=headers)

    async def delete_bucket(self, name: str) -> None:
        """Only an empty one."""
        await self.ask("DELETE", name)

    async def versioning(self, bucket: str) -> str:
        """Enabled, Suspended, or ""."""
        found = await self.ask("GET", bucket, query=(("versioning", ""),))
        return read(answers.versioning_in, found.body)

    async def is_public(self, bucket: str) -> bool:
        """Whether its policy or access list lets everybody in."""
        found = await self.ask("GET", bucket, query=(("policyStatus", ""),))
        return (
            read(lambda body: answers.text_in(body, "IsPublic", "PolicyStatus"), found.body)
            == "true"
        )

    async def set_versioning(self, bucket: str, *, enabled: bool) -> None:
        """Once enabled it can only be suspended."""
        status = element("Status", "Enabled" if enabled else "Suspended")
        body = document("VersioningConfiguration", (status,))
        await self.ask("PUT", bucket, query=(("versioning", ""),), body=body)

    async def setting(self, bucket: str, name: str) -> str:
        """A document of the bucket as text; "" when it has none."""
        try:
            found = await self.ask("GET", bucket, query=((name, ""),))
        except Refused as refused:
            if refused.status == 404 and refused.code != "NoSuchBucket":
                return ""
            raise
        return read(answers.setting_in, found.body)

    async def set_setting(self, bucket: str, name: str, text: str) -> None:
        """An empty text deletes it."""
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
        """A page of what lies there; `deleted`: with what was deleted and has versions; `is_flat`: with all
        that is in the folders below, and then a token is the last key."""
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
        """Of one key, the newest first; those older than the version `after`, if any."""
        query = (
            *(("versions", ""), ("encoding-type", "url")),
            *(("max-keys", str(PAGE_KEYS)), ("prefix", key)),
            *((("key-marker", key), ("version-id-marker", after)) if after else ()),
        )
        found = await self.ask("GET", bucket, query=query)
        return read(lambda body: answers.versions_in(body, key), found.body)

    async def head(self, bucket: str, key: str, version: str) -> dict[str, str]:
        """The headers that describe an object."""
        headers = {"x-amz-checksum-mode": "ENABLED"}
        answer = await self.ask("HEAD", bucket, key, of_version(version), headers=headers)
        if "last-modified" not in answer.headers:
            raise Refused(502, "", say("invalid_response"))
        return answer.headers

    async def tags(self, bucket: str, key: str, version: str) -> tuple[tuple[str, str], ...]:
        """An object's."""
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
        """A new object, or a part of one, streamed. Its entity tag."""
        answer = await self.ask("PUT", bucket, key, query, body, size_bytes, headers)
        return answer.headers.get("etag", "")

    async def delete(self, bucket: str, key: str, version: str = "", *, etag: str = "") -> bool:
        """An object, or one of its versions; with `etag` only while it has that entity tag. Whether a
        delete marker was made, or deleted."""
        headers = {"if-match": etag} if etag else None
        answer = await self.ask("DELETE", bucket, key, of_version(version), headers=headers)
        return answer.headers.get("x-amz-delete-marker") == "true"

    def link(
        self, bucket: str, key: str, version: str, seconds: int, *, served_as: str = ""
    ) -> str:
        """An address with which anybody can read the object for so long; `served_as`: a media type that
        browsers show it as, or "attachment" for a download."""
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
        """That of the session."""
        return self._session.access_key

    @property
    def operates(self) -> bool:
        """Whether the admin port takes the credentials."""
        return bool(self._session.operates)

    @property
    def manages(self) -> bool:
        """Whether IAM lets them see users."""
        return self._session.manages

    @property
    def is_root(self) -> bool:
        """Whether they are the account's own, which may do everything in it."""
        return self._session.is_root

    @property
    def is_temporary(self) -> bool:
        """Whether the credentials end, and all links with them."""
        return bool(self._session.token)

    @property
    def public_endpoint(self) -> str:
        """Where this browser finds the S3 port."""
        return self._place.public_endpoint(self._host)

    # IAM

    async def iam(self, action: str, **parameters: str) -> dict[str, Any]:
        """What an action of IAM answers, or GetCallerIdentity. Lists that are empty are ""."""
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

    # The admin port, for root

    async def administer(
        self, method: str, path: str, told: dict[str, Any] | None = None, query: Query = ()
    ) -> Any:
        """One request there, `path` without "/api/"; the decoded answer."""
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
            with contextlib.suppress(ValueError):  # a proxy's page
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
        """One request to S3. `bucket` and `key` are None where there is none, and never ""."""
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
    """The argument that names a version; "" for none."""
    return (("versionId", version),) if version else ()


def _demand_names(*names: str | None) -> None:
    """Who deletes an object without a key deletes its bucket."""
    if "" in names:
        raise Refused(400, "", say("name_missing"))


def read(reader: Callable[[bytes], T], body: bytes) -> T:
    """What the reader makes of an answer. Raises Refused for one that is not S3's."""
    try:
        return reader(body)
    except (S3Error, KeyError, ValueError) as error:
        raise Refused(502, "", say("invalid_response")) from error
