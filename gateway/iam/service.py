"""The IAM and STS request pipeline: authenticate, parse, authorize and execute.

The signature covers the body, so the body must be read before the signature can be verified. The
body is small, and is read only after the access key has been found.
"""

import hashlib
import re
from typing import Final

import msgspec

from gateway.access.authorization import ANONYMOUS
from gateway.access.caller_identity import get_session_token, look_up_identity
from gateway.context import Context
from gateway.domain.identity.iam import IamError, IamErrorCode
from gateway.failures import convert_failure_to_s3_error
from gateway.http.audit_log import format_action_identities
from gateway.http.message import BodyTooLargeError, HttpRequest
from gateway.iam.action import API_VERSIONS, ActionCall, CallHttpContext, IamAction
from gateway.iam.ldap_identity import SIGN_IN_ACTION
from gateway.iam.permissions import authorize
from gateway.iam.provider_keys import ProviderKeys
from gateway.iam.registry import ACTIONS
from gateway.iam.request_form import IamForm, parse_form
from gateway.iam.responses import error_response, success_response
from gateway.metadata.errors import TooMuchContention
from gateway.s3 import sigv4
from gateway.s3.errors import ClientDisconnected, ErrorCode, S3Error
from gateway.s3.message import Principal, S3Request, S3Response
from gateway.s3.payload import buffer_unsized_body, make_payload
from gateway.s3.signature import UNSIGNED_PAYLOAD, VerifiedSignature

BODY_SIZE_BYTES_MAX: Final = 256 * 1024
_FORM_CONTENT_TYPE: Final = "application/x-www-form-urlencoded"
_SIGNED_SERVICE_PATTERN: Final = re.compile(r"/(iam|sts)/aws4_request\b")
_NANOSECONDS_PER_SECOND: Final = 1_000_000_000
_PLACEHOLDER_SIGNATURE: Final = VerifiedSignature(UNSIGNED_PAYLOAD)
_IAM_ERROR_CODES: Final = {
    "InvalidAccessKeyId": ("InvalidClientTokenId", 403),
    "InvalidToken": ("InvalidClientTokenId", 403),
    "ExpiredToken": ("ExpiredToken", 403),
    "RequestTimeTooSkewed": ("SignatureDoesNotMatch", 403),
    "AuthorizationHeaderMalformed": ("IncompleteSignature", 400),
    "MaxMessageLengthExceeded": ("ValidationError", 400),
    "InternalError": ("ServiceFailure", 500),
}
"""Maps an S3 error code to the equivalent IAM error code and HTTP status."""


def is_iam_or_sts_request(request: S3Request) -> bool:
    """Return whether a POST to the service root is an IAM or STS request."""
    content_type = request.headers.get("content-type", "").lower()
    return content_type.startswith(_FORM_CONTENT_TYPE) or _is_ldap_sign_in_by_query(request)


def _is_ldap_sign_in_by_query(request: S3Request) -> bool:
    """Return whether the parameters of an LDAP sign-in are in the query, as minio-py sends them."""
    return request.query.get("Action") == SIGN_IN_ACTION


class IamService:
    """Serves the IAM and STS requests of one gateway process."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self.provider_keys = ProviderKeys(context.clock)

    async def __call__(self, request: S3Request, http: HttpRequest) -> S3Response:
        """Handle one request. Errors become error responses."""
        service = _SIGNED_SERVICE_PATTERN.search(request.headers.get("authorization", ""))
        name = "sts" if service is None else service[1]
        try:
            return await self._dispatch(request, http, None if service is None else name)
        except IamError as iam_error:
            code, status = iam_error.code.value
            message = iam_error.message
        except ClientDisconnected:
            raise
        except TooMuchContention:
            code, status = IamErrorCode.CONCURRENT_MODIFICATION.value
            message = "The request conflicts with a concurrent change. Try again."
        except BodyTooLargeError:
            code, status, message = "ValidationError", 400, "The request body is too large."
        except Exception as error:
            s3_error = convert_failure_to_s3_error(http, error)
            code, status = _IAM_ERROR_CODES.get(
                s3_error.code.code, (s3_error.code.code, s3_error.code.status)
            )
            message = s3_error.message
        http.error_code = code
        return error_response(name, code, status, message, http.request_id)

    async def _dispatch(
        self, request: S3Request, http: HttpRequest, service: str | None
    ) -> S3Response:
        if service is None:
            principal, form = ANONYMOUS, await self._read_unsigned_form(request, http)
        else:
            principal, form = await self._read_signed_form(request, http, service)
        request.principal = principal
        action = _find_action(form, service or "sts")
        if service is None and not action.allows_unsigned:
            raise IamError(IamErrorCode.MISSING_TOKEN, "Request is missing Authentication Token")
        http.operation = action.name
        http.identity = format_action_identities(form)
        http_context = CallHttpContext(self._context, request, self.provider_keys)
        call = ActionCall(self._context.metadata, principal, form, http_context, action.name)
        await authorize(action, call)
        result = await action.handle(call)
        return success_response(action.service, action.name, result, http.request_id)

    async def _read_unsigned_form(self, request: S3Request, http: HttpRequest) -> IamForm:
        if "authorization" in request.headers:
            raise S3Error(
                ErrorCode.SIGNATURE_DOES_NOT_MATCH,
                "Credential should be scoped to the service iam or sts.",
            )
        if _is_ldap_sign_in_by_query(request):
            return parse_form(request.raw_query)
        return parse_form(await _read_body(request, http))

    async def _read_signed_form(
        self, request: S3Request, http: HttpRequest, service: str
    ) -> tuple[Principal, IamForm]:
        claim = sigv4.parse_header(request, self._context.region, service=service)
        principal, _, body = await read_signed_body(self._context, claim, request, http, service)
        return principal, parse_form(body)


async def read_signed_body(
    context: Context,
    claim: sigv4.UnverifiedSigV4Signature,
    request: S3Request,
    http: HttpRequest,
    service: str = "s3",
) -> tuple[Principal, str, bytes]:
    """Read the body, verify the signature over it, and return (principal, secret key, body)."""
    http.access_key = claim.access_key
    principal, secret = await look_up_identity(
        context.metadata, claim.access_key, get_session_token(request)
    )
    body = await _read_body(request, http)
    signed = msgspec.structs.replace(claim, signed_payload=hashlib.sha256(body).hexdigest())
    signed.verify(secret, context.clock.machine_ns() / _NANOSECONDS_PER_SECOND)
    http.principal = principal
    context.metadata.key_uses.note(principal, service)
    return principal, secret, body


async def _read_body(request: S3Request, http: HttpRequest) -> bytes:
    """Read the whole body before it has been authenticated. Raises MaxMessageLengthExceeded."""
    raw = await buffer_unsized_body(http.body)
    payload = make_payload(request.headers, raw, _PLACEHOLDER_SIGNATURE, body_checksums=False)
    return await payload.read_document(BODY_SIZE_BYTES_MAX)


def _find_action(form: IamForm, service: str) -> IamAction:
    name, version = form.get("Action"), form.get("Version")
    if name is None:
        raise IamError(IamErrorCode.INVALID_ACTION, "The request has no Action parameter.")
    action = ACTIONS.get(name)
    if action is None or action.service != service or version not in (None, API_VERSIONS[service]):
        truncated = name[:128]
        raise IamError(
            IamErrorCode.INVALID_ACTION,
            f"Could not find operation {truncated} for version "
            f"{(version or 'NO_VERSION')[:32]}; it is "
            "not implemented by this server.",
        )
    return action
