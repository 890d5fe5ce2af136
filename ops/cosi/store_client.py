"""The driver's clients of the store's S3 port, and the gRPC statuses of their errors."""

import json
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import urlencode

import boto3
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.config import Config
from botocore.credentials import Credentials as SigningKeys
from botocore.exceptions import ClientError
from botocore.httpsession import URLLib3Session
from grpc import StatusCode

from ops.config.credentials import Credentials
from ops.cosi.errors import CosiError
from placement.runtime.tls import find_system_ca_file

CONCURRENT_CALLS_MAX: Final = 16
_CONNECT_TIMEOUT_SECONDS: Final = 5
_READ_TIMEOUT_SECONDS: Final = 60
_MINIO_ADMIN_AGENT: Final = "MinIO (ostraka) madmin-compatible"
"""The store recognizes requests to MinIO's admin API by a user agent of this form."""
_STATUS_BY_CODE: Final = {
    "InvalidAccessKeyId": StatusCode.UNAUTHENTICATED,
    "InvalidClientTokenId": StatusCode.UNAUTHENTICATED,
    "SignatureDoesNotMatch": StatusCode.UNAUTHENTICATED,
    "AccessDenied": StatusCode.PERMISSION_DENIED,
    "InvalidBucketName": StatusCode.INVALID_ARGUMENT,
    "NoSuchBucket": StatusCode.NOT_FOUND,
    "LimitExceeded": StatusCode.RESOURCE_EXHAUSTED,
    "TooManyBuckets": StatusCode.RESOURCE_EXHAUSTED,
    "OperationAborted": StatusCode.ABORTED,
    "ConcurrentModification": StatusCode.ABORTED,
}


class StoreClient:
    """Thread-safe S3 and IAM clients that act as the store's root.

    The clients never retry. The sidecar retries the whole call, which first looks at what the
    previous attempt left behind, whereas a repeated CreateAccessKey would create a second key.
    """

    def __init__(self, endpoint: str, region: str, root: Credentials) -> None:
        self.region = region
        self._endpoint = endpoint
        self._keys = SigningKeys(root.access_key, root.secret_key)
        # Unlike botocore's own list of CAs, the system's can be replaced with SSL_CERT_FILE.
        verify = find_system_ca_file() or True
        session = boto3.Session(root.access_key, root.secret_key, region_name=region)
        config = Config(
            s3={"addressing_style": "path"},
            retries={"total_max_attempts": 1},
            defaults_mode="legacy",
            connect_timeout=_CONNECT_TIMEOUT_SECONDS,
            read_timeout=_READ_TIMEOUT_SECONDS,
            max_pool_connections=CONCURRENT_CALLS_MAX,
            proxies={},
        )
        self.s3: Any = session.client("s3", endpoint_url=endpoint, verify=verify, config=config)
        self.iam: Any = session.client("iam", endpoint_url=endpoint, verify=verify, config=config)
        self._http = URLLib3Session(
            verify,
            timeout=(_CONNECT_TIMEOUT_SECONDS, _READ_TIMEOUT_SECONDS),
            max_pool_connections=CONCURRENT_CALLS_MAX,
        )

    def set_quota(self, bucket: str, size_bytes: int) -> None:
        """Set a bucket's quota through MinIO's admin API, as S3 has none. Raises ClientError."""
        request = AWSRequest(
            "PUT",
            f"{self._endpoint}/minio/admin/v3/set-bucket-quota?{urlencode({'bucket': bucket})}",
            {"User-Agent": _MINIO_ADMIN_AGENT},
            json.dumps({"size": size_bytes}).encode(),
        )
        S3SigV4Auth(self._keys, "s3", self.region).add_auth(request)
        response = self._http.send(request.prepare())
        if response.status_code == HTTPStatus.OK:
            return
        try:
            error = json.loads(response.content)
        except ValueError:  # the response is from a proxy
            error = {"Code": str(response.status_code)}
        metadata = {"HTTPStatusCode": response.status_code}
        raise ClientError({"Error": error, "ResponseMetadata": metadata}, "SetBucketQuota")


def error_code(error: ClientError) -> str:
    """Return the S3 or IAM error code of a failed request."""
    return str(error.response.get("Error", {}).get("Code", ""))


def convert_client_error(error: ClientError) -> CosiError:
    """Convert an unexpected S3 or IAM error to a CosiError with a gRPC status."""
    code = error_code(error)
    is_transient = error.response["ResponseMetadata"]["HTTPStatusCode"] >= 500
    default = StatusCode.UNAVAILABLE if is_transient else StatusCode.INTERNAL
    message = error.response.get("Error", {}).get("Message", "")
    return CosiError(
        _STATUS_BY_CODE.get(code, default),
        f"The store rejected {error.operation_name} with {code}: {message}",
    )
