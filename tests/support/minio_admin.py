"""A test client for MinIO's admin API, and builders for MinIO's policies."""

import json
from typing import Any

from gateway.minio.admin.encryption import decrypt_message
from gateway.minio.admin.import_items import IMPORT_PATH
from gateway.s3.signing import SigningCredentials
from ops.importing.endpoints import Endpoint
from ops.importing.identities_client import MinioAdminClient

_ENCRYPTED_REQUESTS = (
    "idp/ldap/",
    "idp-config/",
    IMPORT_PATH,
    "add-user",
    "add-service-account",
    "update-service-account",
    "idp/builtin/policy/",
)


def endpoint_of(url: str, access_key: str, secret_key: str, token: str = "") -> Endpoint:
    return Endpoint(url, SigningCredentials(access_key, secret_key, "us-east-1", token))


def statement(effect: str, actions: str, resources: str = "", **more: Any) -> dict[str, Any]:
    """Build a statement from space-separated names. A leading "!" negates a list.

    Actions without a service are S3's, and resources have no ARN prefix.
    """
    built: dict[str, Any] = {"Effect": effect, **more}
    built["NotAction" if actions.startswith("!") else "Action"] = [
        each if ":" in each else f"s3:{each}" for each in actions.lstrip("!").split()
    ]
    if resources:
        built["NotResource" if resources.startswith("!") else "Resource"] = [
            f"arn:aws:s3:::{each}" for each in resources.lstrip("!").split()
        ]
    return built


def allow(actions: str, resources: str = "", **more: Any) -> dict[str, Any]:
    return statement("Allow", actions, resources, **more)


def deny(actions: str, resources: str = "", **more: Any) -> dict[str, Any]:
    return statement("Deny", actions, resources, **more)


def policy(*statements: dict[str, Any], **more: Any) -> dict[str, Any]:
    return {"Version": "2012-10-17", **more, "Statement": list(statements)}


class AdminApi:
    """Calls the admin API of MinIO or Ostraka with one key."""

    def __init__(self, url: str, access_key: str, secret_key: str, token: str = "") -> None:
        self._client = MinioAdminClient(endpoint_of(url, access_key, secret_key, token))
        self._secret_key = secret_key

    def error(self, method: str, path: str, document: object = None, **query: str) -> str:
        """Return the code and message with which a request fails, or "" if it succeeds."""
        response = self._client.request(method, path, query, self._body(path, document))
        return "" if response.status < 300 else ": ".join(response.error)

    def __call__(self, method: str, path: str, document: object = None, **query: str) -> Any:
        """Send a request that must succeed, and return its JSON response."""
        response = self._client.request(method, path, query, self._body(path, document))
        assert response.status < 300, response.body
        if not response.body:
            return None
        try:
            return json.loads(response.body)
        except ValueError:
            return json.loads(decrypt_message(self._secret_key, response.body))

    def _body(self, path: str, document: object) -> bytes:
        body = b"" if document is None else json.dumps(document).encode()
        return self._client.encrypt(body) if path.startswith(_ENCRYPTED_REQUESTS) else body

    def add_user(self, name: str, secret: str, *policies: str) -> None:
        self("PUT", "add-user", {"secretKey": secret, "status": "enabled"}, accessKey=name)
        if policies:
            self.set_policies(name, *policies)

    def set_policies(self, name: str, *policies: str, is_group: bool = False) -> None:
        query = {"policyName": ",".join(policies), "isGroup": str(is_group).lower()}
        self("PUT", "set-user-or-group-policy", userOrGroup=name, **query)
