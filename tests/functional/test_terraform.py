"""The real Terraform with its AWS provider creates, changes and destroys buckets and IAM entities."""

import json
import os
import socketserver
import subprocess
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.functional.conftest import error_of
from tests.support.iam_clients import client_of, policy, trust
from tests.support.store_process import CLEAN_ENVIRONMENT, StoreProcess
from tests.tools.recipes import TERRAFORM

pytestmark = [
    pytest.mark.soak,
    pytest.mark.timeout(600),
    pytest.mark.skipif(not TERRAFORM.is_installed(), reason="Terraform is not installed"),
]
PLUGINS = TERRAFORM.folder / "plugins"
NO_CHANGES, CHANGES = 0, 2
"""Exit codes of `plan -detailed-exitcode`."""
Terraform = Callable[..., int]


@pytest.fixture
def proxy() -> Iterator[str]:
    """The URL of a proxy that forwards nothing, and fails the test if it was asked to.

    Terraform sends every request that is not for a loopback address to the proxy, so none reaches AWS.
    """
    requests: list[bytes] = []

    class Refusing(socketserver.StreamRequestHandler):
        def handle(self) -> None:
            requests.append(self.rfile.readline())
            self.wfile.write(b"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n")

    with socketserver.TCPServer(("127.0.0.1", 0), Refusing) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_address[1]}"
        server.shutdown()
    assert requests == []


@pytest.fixture
def terraform(store: StoreProcess, tmp_path: Path, proxy: str) -> Terraform:
    """A function that runs terraform in a temporary directory and returns its exit code, which must
    be in `allowed`.
    """
    access_key, secret_key = store.credentials
    settings = tmp_path / "terraform.rc"
    settings.write_text(f'provider_installation {{ filesystem_mirror {{ path = "{PLUGINS}" }} }}\n')
    environment = {
        **{name: value for name, value in CLEAN_ENVIRONMENT.items() if "proxy" not in name.lower()},
        "HTTP_PROXY": proxy,
        "HTTPS_PROXY": proxy,
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_ACCESS_KEY_ID": access_key,
        "AWS_SECRET_ACCESS_KEY": secret_key,
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
        "CHECKPOINT_DISABLE": "1",
        "HOME": str(tmp_path),
        "TF_CLI_CONFIG_FILE": str(settings),
    }

    def run(*arguments: str, allowed: tuple[int, ...] = (0,)) -> int:
        result = subprocess.run(
            ["terraform", *arguments, "-no-color"],
            cwd=tmp_path,
            capture_output=True,
            text=True,
            timeout=300,
            env=environment,
            check=False,
        )
        assert result.returncode in allowed, result.stdout + result.stderr
        return result.returncode

    return run


def configuration(endpoint: str, *, later: bool) -> dict[str, Any]:
    """Return the Terraform configuration. `later` selects a second version with many changes."""
    tags = {"team": "clay", "more": "1"} if later else {"team": "sherd", "less": "1"}
    actions = ["s3:GetObject", "s3:PutObject"] if later else ["s3:GetObject"]
    bucket = {"bucket": "${aws_s3_bucket.b.id}"}
    resources: dict[str, dict[str, Any]] = {
        "aws_s3_bucket": {"b": {"bucket": "terraformed", "force_destroy": True, "tags": tags}},
        "aws_s3_bucket_versioning": {
            "v": {**bucket, "versioning_configuration": {"status": "Enabled"}}
        },
        "aws_s3_bucket_notification": {"n": bucket},
        "aws_s3_bucket_request_payment_configuration": {"p": {**bucket, "payer": "BucketOwner"}},
        "aws_s3_bucket_accelerate_configuration": {"a": {**bucket, "status": "Suspended"}},
        "aws_s3_object": {
            "o": {**bucket, "key": "a/b", "content": "later" if later else "first", "tags": tags}
        },
        "aws_iam_group": {"g": {"name": "terraformed"}},
        "aws_iam_user": {"u": {"name": "terraformed", "force_destroy": True, "tags": tags}},
        "aws_iam_role": {
            "r": {
                "name": "terraformed",
                "assume_role_policy": trust("*"),
                "description": "later" if later else "first",
                "max_session_duration": 7200 if later else 3600,
                "tags": tags,
            }
        },
        "aws_iam_policy": {
            "p": {"name": "terraformed", "policy": policy("Allow", actions), "tags": tags}
        },
        "aws_iam_policy_attachment": {
            "a": {
                "name": "terraformed",
                "policy_arn": "${aws_iam_policy.p.arn}",
                "users": ["${aws_iam_user.u.name}"],
                "groups": ["${aws_iam_group.g.name}"],
                "roles": [] if later else ["${aws_iam_role.r.name}"],
            }
        },
        "aws_iam_openid_connect_provider": {
            "i": {
                "url": "https://idp.example.com/terraformed",
                "client_id_list": ["a", "b"] if later else ["a"],
                "thumbprint_list": ["0" * 40],
                "tags": tags,
            }
        },
    }
    provider = {
        "region": "us-east-1",
        "skip_credentials_validation": True,
        "skip_metadata_api_check": True,
        # With an account ID, the provider reads bucket tags from S3 Control at AWS.
        "skip_requesting_account_id": True,
        "max_retries": 1,
        "s3_use_path_style": True,
        "endpoints": dict.fromkeys(("s3", "iam", "sts"), endpoint),
    }
    return {
        "terraform": {"required_providers": {"aws": {"source": "hashicorp/aws"}}},
        "provider": {"aws": provider},
        "resource": resources,
    }


def test_terraform_creates_changes_and_destroys_resources(
    store: StoreProcess, s3: Any, tmp_path: Path, terraform: Terraform
) -> None:
    iam = client_of(store, "iam", *store.credentials)

    def write(*, later: bool) -> None:
        text = json.dumps(configuration(store.endpoint, later=later))
        (tmp_path / "main.tf.json").write_text(text)

    def plan() -> int:
        return terraform("plan", "-detailed-exitcode", allowed=(NO_CHANGES, CHANGES))

    write(later=False)
    terraform("init")
    terraform("apply", "-auto-approve")
    assert plan() == NO_CHANGES
    # force_destroy must also remove a key that Terraform does not manage.
    iam.create_access_key(UserName="terraformed")
    write(later=True)
    assert plan() == CHANGES
    terraform("apply", "-auto-approve")
    assert plan() == NO_CHANGES
    (made,) = iam.list_policies(Scope="Local", OnlyAttached=True)["Policies"]
    assert (made["DefaultVersionId"], made["AttachmentCount"]) == ("v2", 2)
    assert s3.get_object(Bucket="terraformed", Key="a/b")["Body"].read() == b"later"
    terraform("destroy", "-auto-approve")
    assert error_of(iam.get_user, UserName="terraformed") == ("NoSuchEntity", 404)
    assert error_of(iam.get_policy, PolicyArn=made["Arn"]) == ("NoSuchEntity", 404)
    assert error_of(s3.head_bucket, Bucket="terraformed") == ("404", 404)
