"""Translates IAM errors to the codes by which MinIO's clients recognize them."""

from typing import Final

from gateway.domain.identity import iam
from gateway.domain.identity.iam import IamError, IamErrorCode
from gateway.minio.admin.import_items import OWN_PATH_PREFIX

_NOT_FOUND_ERRORS_BY_SUBJECT: Final = {
    iam.USER.word: ("XMinioAdminNoSuchUser", "The specified user does not exist. ({})"),
    iam.GROUP.word: ("XMinioAdminNoSuchGroup", "The specified group does not exist. ({})"),
    iam.POLICY.word: ("XMinioAdminNoSuchPolicy", "The canned policy does not exist. ({})"),
    iam.ACCESS_KEY_SUBJECT: (
        "XMinioInvalidIAMCredentials",
        "The specified service account is not found (Specified service account does not exist)",
    ),
}
"""MinIO's "not found" codes and message templates by entity type. IAM's message is filled in.

Terraform's provider for MinIO searches these messages, and compares the last one as a whole.
"""
_MINIO_BAD_REQUEST_CODES: Final = {
    (IamErrorCode.DELETE_CONFLICT, iam.GROUP.word): "XMinioAdminGroupNotEmpty",
    (IamErrorCode.DELETE_CONFLICT, iam.POLICY.word): "XMinioIAMPolicyInUse",
    (IamErrorCode.INVALID_INPUT, iam.ACCESS_KEY_SUBJECT): "XMinioAdminInvalidAccessKey",
    (IamErrorCode.INVALID_INPUT, iam.SECRET_KEY_SUBJECT): "XMinioAdminInvalidSecretKey",
    (IamErrorCode.INVALID_INPUT, ""): "XMinioAdminInvalidArgument",
    (IamErrorCode.MALFORMED_POLICY, ""): "XMinioMalformedIAMPolicy",
}
"""MinIO's codes for HTTP 400 errors. Ostraka's message is kept, because it names the remedy."""


def translate_error(error: IamError, path: str) -> tuple[str, int, str]:
    """Return MinIO's code, HTTP status and message for a failed request to this admin API path.

    An error without an equivalent keeps IAM's code, as do the requests of `ostraka import`.
    """
    if path.startswith(OWN_PATH_PREFIX):
        return *error.code.value, error.message
    if error.code is IamErrorCode.NO_SUCH_ENTITY and error.subject in _NOT_FOUND_ERRORS_BY_SUBJECT:
        if path == "info-access-key":
            return "XMinioAdminNoSuchAccessKey", 404, "The specified access key does not exist."
        code, message = _NOT_FOUND_ERRORS_BY_SUBJECT[error.subject]
        return code, 404, message.format(error.message)
    if error.code is IamErrorCode.ENTITY_ALREADY_EXISTS and error.subject == iam.ACCESS_KEY_SUBJECT:
        if path == "add-user":
            return "XMinioInvalidIAMCredentials", 403, error.message
        return "XMinioIAMServiceAccountNotAllowed", 400, error.message
    if (error.code, error.subject) in _MINIO_BAD_REQUEST_CODES:
        return _MINIO_BAD_REQUEST_CODES[error.code, error.subject], 400, error.message
    return *error.code.value, error.message
