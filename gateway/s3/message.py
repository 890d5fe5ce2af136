"""S3 requests and responses as values, independent of sockets and frameworks."""

from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from typing import Any, Final, NamedTuple, Protocol

import msgspec

from gateway.s3.dialect import AWS_DIALECT, Dialect
from placement.buffer import Buffer

BUCKET_REGION: Final = "x-amz-bucket-region"
"""The response header that gives a bucket's region. It is also sent with errors."""


class DecodedBody(Protocol):
    """A request body as an operation sees it: decoded from aws-chunked, bounded and verified.

    `size_bytes` is the decoded length, which is always known because S3 requires Content-Length or
    x-amz-decoded-content-length. Nothing is buffered beyond the socket's receive buffer. Reading
    raises `S3Error` (such as IncompleteBody or a chunk signature mismatch) or `ClientDisconnected`.
    """

    size_bytes: int

    @property
    def is_paced(self) -> bool:
        """Whether a rate limit may slow the data. A wrapper passes this on."""
        ...

    async def read_into(self, buffer: memoryview) -> int:
        """Fill the buffer and return the byte count, which is short only at the end of the body."""
        ...

    async def read_all(self, limit_bytes: int) -> bytes:
        """Read the rest of a small body. Raises EntityTooLarge if it exceeds the limit."""
        ...

    @property
    def trailers(self) -> dict[str, str]:
        """The trailing headers by lowercase name, complete once the whole body has been read."""
        ...


ENDLESS: Final = -1
"""The `size_bytes` of a stream that continues until its connection closes."""
UNSIZED: Final = -2
"""The `size_bytes` of a finite stream of unknown length, which yields no empty buffer lists."""


class DataUnreadable(Exception):
    """Stored data cannot be read because of damage or offline drives. This is not a bug."""


class DeclinableBuffers(list[Buffer]):
    """A group of response buffers. The consumer may send only its start and decline the rest."""

    declined_bytes = 0

    def decline(self, size_bytes: int) -> None:
        """Release all buffers, and make the stream yield their last `size_bytes` again."""
        self.declined_bytes = size_bytes
        self.clear()


class ResponseStream(Protocol):
    """A response body that is produced while it is being sent."""

    size_bytes: int

    @property
    def is_paced(self) -> bool: ...

    def chunks(self) -> AsyncGenerator[Sequence[Buffer]]:
        """Yield the body as groups of buffers, in order.

        A group's buffers may be reused once the next group is requested. An exception after the
        first group closes the connection.
        """
        ...


class Authorizer(Protocol):
    """Checks whether one request is allowed, and raises S3Error AccessDenied if it is not.

    The metadata repository calls it with the entries that it has read.
    """

    def check_bucket(self, entry: Any) -> None:
        """Check access to a bucket, or to a key in the bucket that has not been looked up."""
        ...

    def check_object(self, entry: Any, current: Any) -> None:
        """Check access to an object. `current` is None if the key does not exist."""
        ...


CallerCheck = Callable[[], Awaitable[bool]]
"""Checks after a wait that the caller still has the rights that were looked up."""


class Throttle(Protocol):
    """Applies rate limits to one request. Its methods take the entry of a bucket."""

    def admit_to_bucket(self, entry: Any) -> None:
        """Count an authorized request against its bucket's limit, once. Raises RateLimited."""
        ...

    async def run(self, attempt: Callable[[], Awaitable[Any]]) -> Any:
        """Run a step that authorizes the request, and run it again if it has had to wait."""
        ...

    def pace_copy(self, source: Any, stream: ResponseStream) -> ResponseStream:
        """Pace the data that a copy reads from the bucket `source`."""
        ...


NO_FAST_PATH: Final = "-"


class PrincipalSession(msgspec.Struct, frozen=True):
    """The session of a principal that uses temporary credentials or is a service account.

    `role_arn` is empty if no role was assumed. `policy` is the parsed session policy, or None.
    Times are in milliseconds since the epoch. A nonzero `ends_ms` is the latest expiry of any
    credentials obtained through this session.
    """

    arn: str
    expires_ms: int
    role_arn: str = ""
    policy: Any = None
    issued_ms: int = 0
    ends_ms: int = 0
    is_service_account: bool = False
    requester: str = ""


class LdapCaller(msgspec.Struct, frozen=True):
    """The directory user behind a session or an access key. `name` is in lower case."""

    name: str
    dn: str
    groups: tuple[str, ...]


class Provenance(msgspec.Struct, frozen=True):
    """A credential's revocation count and grants at the time of its issue.

    `revocations` is how often the requester's access key had been revoked. `grant_ids` are the
    holder's grants of admin rights, and `person` names a holder from OpenID Connect, whose grants
    apply only while the provider with the unique ID `provider_id` has the client `client_id`.
    """

    revocations: int = 0
    grant_ids: tuple[str, ...] = ()
    person: str = ""
    provider_id: str = ""
    client_id: str = ""


NO_PROVENANCE: Final = Provenance()


class Principal(msgspec.Struct, frozen=True):
    """The caller of a request.

    `is_root` is true only for the root of the store's first account. `user` is empty for an account
    root and for an assumed role (see `session.role_arn`). `fast_path_account` is the account ID if
    the caller is an account root that may skip checks on its buckets. It is `NO_FAST_PATH` if
    `authorizer` or the parsed identity `policies` must be consulted. `tags` are the user's or
    role's tags.
    """

    account_id: str
    canonical_id: str
    name: str
    email: str
    access_key: str
    is_root: bool = False
    user: str = ""
    user_id: str = ""
    user_path: str = "/"
    policies: tuple[Any, ...] = ()
    fast_path_account: str = ""
    authorizer: Authorizer | None = None
    session: PrincipalSession | None = None
    tags: tuple[tuple[str, str], ...] = ()
    written_arn: str | None = None
    """The ARN by which old policies without unique IDs name this caller (see `PolicyCaller`)."""
    ldap: LdapCaller | None = None
    secret_digest: bytes = b""
    """Identifies the secret of a long-term access key, so that sessions can be tied to it."""
    provenance: Provenance = NO_PROVENANCE

    def __post_init__(self) -> None:
        """Let an account root without an authorizer skip policy checks on its own buckets."""
        if not self.fast_path_account:
            is_account_root = not self.user and self.authorizer is None and not self.role_arn
            msgspec.structs.force_setattr(
                self, "fast_path_account", self.account_id if is_account_root else NO_FAST_PATH
            )

    @property
    def is_unrestricted(self) -> bool:
        """Whether this is an account's root, without a session policy or an authorizer."""
        return self.fast_path_account == self.account_id

    @property
    def arn(self) -> str:
        """The ARN of the session, user or account root."""
        if self.session is not None:
            return self.session.arn
        if not self.user:
            return f"arn:aws:iam::{self.account_id}:root"
        return f"arn:aws:iam::{self.account_id}:user{self.user_path}{self.user}"

    @property
    def requester(self) -> str:
        """The name that bucket history records for this caller's changes.

        It is the access key, or for temporary credentials the one that obtained them. A session
        from an identity provider has none, and is known by its ARN.
        """
        if self.session is not None and self.session.requester:
            return self.session.requester
        return self.access_key or "ostraka/anonymous"

    @property
    def author(self) -> str:
        """The name that is recorded with the keys and rights that this caller creates."""
        return self.provenance.person or self.requester

    @property
    def identity_id(self) -> str:
        """The unique ID of the user or assumed role, or "" for an account root."""
        return self.user_id.partition(":")[0]

    @property
    def role_arn(self) -> str:
        """The ARN of the assumed role, or "" if no role was assumed."""
        return "" if self.session is None else self.session.role_arn

    @property
    def session_policy(self) -> Any:
        """The session policy that limits this principal, or None if there is none."""
        return None if self.session is None else self.session.policy


class S3Request(msgspec.Struct):
    """An S3 request whose bucket, key and query have been parsed.

    Header names are lowercase, and repeated headers are joined with ",". Header values are trimmed
    and decoded as latin-1, which preserves every byte for signatures and user metadata.

    `query` maps each decoded name to its first decoded value, or to "" if it has none. `raw_path`
    and `raw_query` are the received bytes, for signatures. `document` is the whole body of an
    operation that takes an XML document, and is read before its handler runs.
    """

    method: str
    bucket: str | None
    key: str | None
    query: dict[str, str]
    headers: dict[str, str]
    raw_path: bytes
    raw_query: bytes
    body: DecodedBody
    request_id: str
    secure: bool = False
    remote: str = ""
    principal: Principal | None = None
    document: bytes = b""
    virtual_host: bool = False
    """True if the Host header named the bucket."""
    tls_version: str = ""
    host_id: str = ""
    prefers_stream: bool = False
    """Whether to stream the response, because slow clients would keep whole bodies in memory."""
    throttle: Throttle | None = None
    """The request's rate limits, or None if none can apply."""
    on_authenticated: Callable[[Principal, CallerCheck], Awaitable[None]] | None = None
    """Receives the signer of a form upload, who is known only once the form has been read."""
    dialect: Dialect = AWS_DIALECT

    @property
    def trusts_transport(self) -> bool:
        """Whether a body without a checksum counts as intact."""
        return self.secure or self.dialect.locks_unverified_uploads

    def get_header(self, name: str) -> str | None:
        """Return a header's value, also looking in a presigned URL's query for x-amz- headers."""
        value = self.headers.get(name)
        if value is None and self.query and name.startswith("x-amz-"):
            value = self.query.get(name)
        return value


class ObjectAccessLogRecord(NamedTuple):
    """An access log record for an object that a request touched other than the one in its path.

    `version` is the version ID that the request specified.
    """

    key: str
    version: str
    status: int
    error_code: str = ""


class S3Response(msgspec.Struct):
    """An S3 response: a status, ordered headers, and a body of bytes or a stream.

    The HTTP layer adds Date, Server, x-amz-request-id, x-amz-id-2 and Content-Length.
    `content_length` sets the length when no body is sent, as for HEAD. `deletes` holds the per-key
    results of DeleteObjects for the access log.
    """

    status: int = 200
    headers: list[tuple[str, str]] = []
    body: bytes | ResponseStream = b""
    content_length: int | None = None
    deletes: Sequence[ObjectAccessLogRecord] = ()
