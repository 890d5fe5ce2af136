"""MinIO's admin API fails with the same codes in Ostraka as in the real MinIO."""

import json
from pathlib import Path
from typing import Any

import pytest

from gateway.minio.admin.import_items import IMPORT_PATH
from tests.support.minio_admin import AdminApi, allow, policy
from tests.support.minio_process import minio_server, needs_minio
from tests.support.store_process import StoreProcess

SECRET = {"secretKey": "a long secret", "status": "enabled"}
NO_USER = "XMinioAdminNoSuchUser: The specified user does not exist."
NO_GROUP = "XMinioAdminNoSuchGroup: The specified group does not exist."
NO_POLICY = "XMinioAdminNoSuchPolicy: The canned policy does not exist."
NO_KEY = "XMinioInvalidIAMCredentials: The specified service account is not found"
NO_KEY_IN_FULL = f"{NO_KEY} (Specified service account does not exist)"
CASES: list[tuple[str, Any, str]] = [
    ("GET user-info accessKey=ghost", None, NO_USER),
    ("DELETE remove-user accessKey=ghost", None, NO_USER),
    ("PUT set-user-status accessKey=ghost status=enabled", None, NO_USER),
    ("PUT set-user-or-group-policy userOrGroup=ghost policyName=used isGroup=false", None, NO_USER),
    ("PUT update-group-members", {"group": "team", "members": ["ghost"]}, NO_USER),
    ("PUT add-service-account", {"targetUser": "ghost"}, "XMinioAdminNoSuchUser:"),
    ("GET group group=ghost", None, NO_GROUP),
    ("PUT set-group-status group=ghost status=disabled", None, NO_GROUP),
    ("PUT update-group-members", {"group": "ghost", "isRemove": True}, NO_GROUP),
    ("PUT set-user-or-group-policy userOrGroup=ghost policyName=used isGroup=true", None, NO_GROUP),
    ("GET info-canned-policy name=ghost v=2", None, NO_POLICY),
    ("PUT set-user-or-group-policy userOrGroup=erring policyName=ghost isGroup=false", None, NO_POLICY),
    ("GET info-service-account accessKey=ghost", None, NO_KEY_IN_FULL),
    ("POST update-service-account accessKey=ghost", {"newName": "new"}, NO_KEY_IN_FULL),
    ("DELETE delete-service-account accessKey=ghost", None, NO_KEY),
    ("PUT update-group-members", {"group": "team", "isRemove": True}, "XMinioAdminGroupNotEmpty:"),
    ("DELETE remove-canned-policy name=used", None, "XMinioIAMPolicyInUse:"),
    ("PUT add-canned-policy name=new", policy({"Effect": "Maybe"}), "XMinioMalformedIAMPolicy:"),
    ("PUT add-user accessKey=a", SECRET, "XMinioAdminInvalidAccessKey:"),
    ("PUT add-user accessKey=new", SECRET | {"secretKey": "s"}, "XMinioAdminInvalidSecretKey:"),
    ("PUT add-user accessKey=erring-key", SECRET, "XMinioInvalidIAMCredentials:"),
    ("PUT add-service-account", SECRET | {"accessKey": "erring"}, "XMinioIAMServiceAccountNotAllowed:"),
    ("PUT set-user-status accessKey=erring status=asleep", None, "XMinioAdminInvalidArgument:"),
]  # fmt: skip
"""A request's method, path and query, its body, and how the error begins."""


def check_errors(admin: AdminApi) -> None:
    admin("PUT", "add-canned-policy", policy(allow("GetObject", "*")), name="used")
    admin.add_user("erring", "a long secret", "used")
    admin("PUT", "update-group-members", {"group": "team", "members": ["erring"]})
    admin(
        "PUT", "add-service-account", SECRET | {"targetUser": "erring", "accessKey": "erring-key"}
    )
    for request, document, expected in CASES:
        method, path, *parameters = request.split()
        query = dict(each.split("=") for each in parameters)
        assert admin.error(method, path, document, **query).startswith(expected), request


def test_errors_have_minios_codes(store: StoreProcess, account: dict[str, str]) -> None:
    admin = AdminApi(store.endpoint, account["access_key"], account["secret_key"])
    check_errors(admin)
    # Only later releases of MinIO than the one below have this request.
    error = admin.error("GET", "info-access-key", accessKey="ghost")
    assert error.startswith("XMinioAdminNoSuchAccessKey:")


def test_a_deeply_nested_policy_is_rejected_before_it_is_processed(store, account):
    admin = AdminApi(store.endpoint, account["access_key"], account["secret_key"])
    nested = json.loads("[" * 500 + "]" * 500)
    for path, document in (
        ("add-service-account", {"policy": nested}),
        (IMPORT_PATH, {"kind": "policy", "name": "deep", "document": {"Statement": nested}}),
    ):
        assert "nested too deeply" in admin.error("PUT", path, document, origin="minio"), path


@pytest.mark.soak
@needs_minio
def test_the_real_minio_has_these_codes(tmp_path: Path) -> None:
    with minio_server(tmp_path) as minio:
        check_errors(AdminApi(minio.endpoint, *minio.credentials))
