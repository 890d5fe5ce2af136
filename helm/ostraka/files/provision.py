"""Creates the accounts, users, groups and buckets that are listed in the chart's values.

Usage: provision.py CONFIG.json

The script also sets the listed policies and enables versioning where requested. It is idempotent
and never removes anything.
"""

import json
import os
import ssl
import sys
import time
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any
from urllib.parse import quote, unquote

import botocore.session
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.config import Config
from botocore.credentials import Credentials
from botocore.exceptions import ClientError

from ops.config.credentials import credentials_from_environment
from placement.runtime.user_files import read_secret_file, read_text_file

REGION = os.environ["REGION"]
ADMIN = os.environ["ADMIN_ENDPOINT"].rstrip("/")
ROOT_KEYS = credentials_from_environment(os.environ) or sys.exit("root's keys are not set")
ROOT = (ROOT_KEYS.access_key, str(ROOT_KEYS.secret_key))


def create_tls_context() -> ssl.SSLContext:
    """Create a TLS context that trusts the CA mounted by the chart, or else the system's CAs."""
    ca_file = os.environ.get("CA_FILE", "")
    context = ssl.create_default_context(cafile=ca_file if os.path.exists(ca_file) else None)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # private CAs may lack extensions
    return context


def wait_until_ready(seconds: float) -> None:
    """Wait until the store reports that it is ready, and exit with an error on timeout."""
    end = time.monotonic() + seconds
    while True:
        try:
            with urllib.request.urlopen(
                f"{ADMIN}/health/ready", timeout=5, context=create_tls_context()
            ):
                return
        except OSError as error:
            if time.monotonic() > end:
                raise SystemExit(f"{ADMIN} is not ready: {error}") from None
            time.sleep(2)


def call_admin_api(method: str, path: str, document: Any = None) -> Any:
    """Send a signed request to the admin API and return the decoded JSON response."""
    body = b"" if document is None else json.dumps(document).encode()
    signed = AWSRequest(method, ADMIN + path, {"content-type": "application/json"}, data=body)
    signed.context["payload_signing_enabled"] = True
    S3SigV4Auth(Credentials(*ROOT), "s3", "us-east-1").add_auth(signed)
    request = urllib.request.Request(
        ADMIN + path, body or None, dict(signed.headers.items()), method=method
    )
    with urllib.request.urlopen(request, timeout=60, context=create_tls_context()) as response:
        return json.loads(response.read() or "null")


class IamError(Exception):
    """The store rejected an IAM action."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(f"{code}: {message}")
        self.code = code


def call_iam(account: str, action: str, **parameters: str) -> Any:
    """Run an IAM action in the given account and return its result. Raises IamError."""
    document = {"account": account, "action": action, "parameters": parameters}
    try:
        return call_admin_api("POST", "/api/v1/iam", document)
    except urllib.error.HTTPError as error:
        body = json.loads(error.read())
        raise IamError(body["code"], body["message"]) from None


def is_missing(account: str, action: str, **parameters: str) -> bool:
    """Return whether an IAM action fails with NoSuchEntity. Other failures raise IamError."""
    try:
        call_iam(account, action, **parameters)
    except IamError as error:
        if error.code != "NoSuchEntity":
            raise
        return True
    return False


def create_s3_client(keys: tuple[str, str]) -> Any:
    """Create an S3 client from an access key and its secret key."""
    ca_file = os.environ.get("CA_FILE", "")
    return botocore.session.get_session().create_client(
        "s3",
        endpoint_url=os.environ["S3_ENDPOINT"],
        region_name=REGION,
        aws_access_key_id=keys[0],
        aws_secret_access_key=keys[1],
        verify=ca_file if os.path.exists(ca_file) else None,
        config=Config(s3={"addressing_style": "path"}),
    )


def read_credentials(directory: Path) -> tuple[str, str]:
    """Read the access key and the secret key from a mounted Kubernetes secret."""
    return read_secret_file(directory / "access-key"), read_secret_file(directory / "secret-key")


def list_root_keys(account: str) -> list[str]:
    """Return the access key IDs of the account's root. There are two during a key rotation."""
    existing_keys = call_iam(account, "ListAccessKeys")["AccessKeyMetadata"]
    return [key["AccessKeyId"] for key in existing_keys]


def ensure_account(account: dict[str, str]) -> tuple[str, str]:
    """Create the account if it is missing, and return the credentials from its mounted secret."""
    keys = read_credentials(Path(os.environ["ACCOUNTS_FOLDER"]) / account["name"])
    known = {found["name"]: found for found in call_admin_api("GET", "/api/v1/accounts")}
    found = known.get(account["name"])
    if found is None:
        document = {"name": account["name"], "email": account.get("email", "")}
        document |= {"access_key": keys[0], "secret_key": keys[1]}
        call_admin_api("POST", "/api/v1/accounts", document)
        print(f"account {account['name']}: created")
    elif keys[0] not in {found["access_key"], *list_root_keys(account["name"])}:
        raise SystemExit(f"account {account['name']} exists with another access key")
    else:
        print(f"account {account['name']}: already exists")
    return keys


def set_policies(kind: str, entry: dict[str, Any], account: str) -> None:
    """Set each inline policy of a user or group that is missing or differs from the entry."""
    for name, document in (entry.get("policies") or {}).items():
        policy_id = {f"{kind}Name": entry["name"], "PolicyName": name}
        if not is_missing(account, f"Get{kind}Policy", **policy_id):
            found = call_iam(account, f"Get{kind}Policy", **policy_id)["PolicyDocument"]
            if json.loads(unquote(found)) == document:
                continue
        call_iam(account, f"Put{kind}Policy", **policy_id, PolicyDocument=json.dumps(document))
        print(f"{kind.lower()} {entry['name']}: policy {name} set")


def ensure_group(group: dict[str, Any]) -> None:
    """Create the IAM group if it is missing, and set its policies."""
    account, name = group.get("account") or "root", group["name"]
    exists = not is_missing(account, "GetGroup", GroupName=name)
    if not exists:
        call_iam(account, "CreateGroup", GroupName=name)
    print(f"group {name}: {'already exists' if exists else 'created'}")
    set_policies("Group", group, account)


def was_revoked(access_key: str) -> bool:
    try:
        report = call_admin_api("GET", f"/api/v1/access-keys/{quote(access_key, safe='')}")
    except urllib.error.HTTPError as error:
        if error.code not in (404, 422):  # an unknown or invalid key, or a store before 0.4.0
            raise
        return False
    return report["key"]["sessions_ended_ms"] is not None


def ensure_user(user: dict[str, Any]) -> None:
    """Create the IAM user if it is missing, and set its policies, groups and access key."""
    account, name = user.get("account") or "root", user["name"]
    exists = not is_missing(account, "GetUser", UserName=name)
    if not exists:
        call_iam(account, "CreateUser", UserName=name)
    print(f"user {name}: {'already exists' if exists else 'created'}")
    set_policies("User", user, account)
    groups = call_iam(account, "ListGroupsForUser", UserName=name)["Groups"]
    for group in set(user.get("groups") or []) - {found["GroupName"] for found in groups}:
        call_iam(account, "AddUserToGroup", UserName=name, GroupName=group)
        print(f"user {name}: added to group {group}")
    access_key, secret = read_credentials(Path(os.environ["USERS_FOLDER"]) / account / name)
    existing_keys = call_iam(account, "ListAccessKeys", UserName=name)["AccessKeyMetadata"]
    is_new = access_key not in {key["AccessKeyId"] for key in existing_keys}
    if is_new and was_revoked(access_key):
        print(f"user {name}: access key {access_key} was revoked. Put a new key into its secret")
        return
    # Call this even if the key exists, so that the store verifies that the secret key matches.
    call_iam(
        account, "CreateAccessKey", UserName=name, AccessKeyId=access_key, SecretAccessKey=secret
    )
    if is_new:
        print(f"user {name}: added access key {access_key}")


def ensure_bucket(bucket: dict[str, Any], keys: tuple[str, str]) -> None:
    """Create the bucket if it is missing, and apply its versioning and policy settings."""
    s3, name = create_s3_client(keys), bucket["name"]
    location = (
        {}
        if REGION == "us-east-1"
        else {"CreateBucketConfiguration": {"LocationConstraint": REGION}}
    )
    try:
        s3.head_bucket(Bucket=name)
        print(f"bucket {name}: already exists")
    except ClientError as error:
        if error.response["ResponseMetadata"]["HTTPStatusCode"] != 404:
            raise SystemExit(f"bucket {name}: {error}") from None
        s3.create_bucket(Bucket=name, **location)
        print(f"bucket {name}: created")
    if (
        bucket.get("versioning")
        and s3.get_bucket_versioning(Bucket=name).get("Status") != "Enabled"
    ):
        s3.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})
        print(f"bucket {name}: versioning enabled")
    if bucket.get("policy"):
        s3.put_bucket_policy(Bucket=name, Policy=json.dumps(bucket["policy"]))
        print(f"bucket {name}: policy set")


def configure_ldap(attachments: list[dict[str, Any]]) -> None:
    """Apply the LDAP settings in the mounted secret, if there is one, and attach the policies."""
    try:
        if folder := os.environ.get("LDAP_FOLDER"):
            settings = {
                file.name: read_text_file(file).strip("\r\n")
                for file in Path(folder).iterdir()
                if not file.name.startswith(".")  # Kubernetes keeps its own directories here
            }
            call_admin_api("PUT", "/api/v1/ldap/settings", {"settings": settings, "replace": True})
            print("LDAP settings: applied")
        for entry in attachments:
            kind = "user" if "user" in entry else "group"
            document = {"kind": kind, "name": entry[kind], "policies": entry["policies"]}
            call_admin_api("POST", "/api/v1/ldap/attachments", document)
            print(f"LDAP {kind} {entry[kind]}: policies attached")
    except urllib.error.HTTPError as error:
        raise SystemExit(f"LDAP: {json.loads(error.read())['message']}") from None


def main() -> None:
    """Provision accounts, groups and users, then buckets, whose policies may name them, and LDAP."""
    config = json.loads(Path(sys.argv[1]).read_text())
    wait_until_ready(float(os.environ.get("WAIT_SECONDS", "600")))
    keys = {account["name"]: ensure_account(account) for account in config["accounts"] or []}
    for ensure, kind in ((ensure_group, "group"), (ensure_user, "user")):
        for entry in config.get(f"{kind}s") or []:
            try:
                ensure(entry)
            except IamError as error:
                raise SystemExit(f"{kind} {entry['name']}: {error}") from None
    for bucket in config["buckets"] or []:
        ensure_bucket(bucket, keys[bucket["account"]] if bucket.get("account") else ROOT)
    configure_ldap(config.get("ldapAttachments") or [])


if __name__ == "__main__":
    main()
