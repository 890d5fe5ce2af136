"""Calls the Kubernetes API with the token of the pod, for the chart's scripts."""

import json
import os
import ssl
import urllib.error
import urllib.request
import uuid
from http import HTTPStatus
from pathlib import Path
from typing import Any

IDENTITY = Path(os.environ.get("IDENTITY_FOLDER", "/var/run/secrets/kubernetes.io/serviceaccount"))
MERGE = "application/merge-patch+json"
APPLY = "application/apply-patch+yaml"

Resource = dict[str, Any]


class WriteConflict(Exception):
    """Somebody else changed the resource first. Read it again."""


def call_api(path: str, patch: Resource | None = None, patch_type: str = MERGE) -> Resource:
    """Get or patch the resource at /api/v1/PATH and return it. Raises OSError or WriteConflict."""
    host, port = os.environ["KUBERNETES_SERVICE_HOST"], os.environ["KUBERNETES_SERVICE_PORT"]
    server = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    request = urllib.request.Request(
        f"https://{server}/api/v1/{path}",
        data=json.dumps(patch).encode() if patch else None,
        method="PATCH" if patch else "GET",
        headers={
            "Authorization": "Bearer " + (IDENTITY / "token").read_text().strip(),
            "Content-Type": patch_type,
        },
    )
    trusted = ssl.create_default_context(cafile=str(IDENTITY / "ca.crt"))
    # The CAs of EKS, MicroK8s and older GKE lack the key identifiers that Python 3.13 requires. The
    # chain, the host name and the dates are still verified.
    trusted.verify_flags &= ~ssl.VERIFY_X509_STRICT
    try:
        with urllib.request.urlopen(request, timeout=20, context=trusted) as response:
            return dict(json.load(response))
    except urllib.error.HTTPError as error:
        if error.code == HTTPStatus.CONFLICT:
            raise WriteConflict(path) from error
        raise


def secret_path(name: str) -> str:
    """Return the API path of a Secret in the namespace NAMESPACE."""
    return f"namespaces/{os.environ['NAMESPACE']}/secrets/{name}"


def read_secret(name: str) -> Resource | None:
    """Return the Secret, or None if Kubernetes says that it does not exist."""
    try:
        return call_api(secret_path(name))
    except urllib.error.HTTPError as error:
        if error.code == HTTPStatus.NOT_FOUND:
            return None
        raise


def read_secret_metadata() -> Resource:
    """Return the labels and annotations of a generated Secret, from METADATA_FILE."""
    return dict(json.loads(Path(os.environ["METADATA_FILE"]).read_text()))


def create_secret(name: str, data: dict[str, str]) -> Resource:
    """Create the Secret. Raises WriteConflict instead of replacing a value that exists.

    This uses server-side apply, because a role cannot limit a POST to certain names. Kubernetes
    rejects a change to the fields of another field manager, so every call is a new manager.
    """
    metadata = read_secret_metadata() | {"name": name}
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": data}
    manager = f"ostraka-{uuid.uuid4().hex[:12]}"
    return call_api(f"{secret_path(name)}?fieldManager={manager}", secret, APPLY)


def update_secret(secret: Resource, patch: Resource) -> Resource:
    """Merge the patch into a Secret. Raises WriteConflict if it has changed since it was read."""
    version = {"resourceVersion": secret["metadata"]["resourceVersion"]}
    patch = patch | {"metadata": patch.get("metadata", {}) | version}
    return call_api(secret_path(secret["metadata"]["name"]), patch)


def share_ownership(secret: Resource) -> None:
    """Become an owner of the Secret's values, so that no other owner's server-side apply drops them."""
    metadata = {key: secret["metadata"][key] for key in ("name", "resourceVersion")}
    applied = {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": secret["data"]}
    call_api(f"{secret_path(metadata['name'])}?fieldManager=ostraka", applied, APPLY)
