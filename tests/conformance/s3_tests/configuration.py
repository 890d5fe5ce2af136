"""Creates the identities that ceph/s3-tests needs in a store, and writes its configuration."""

import configparser
import json
import time
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from tests.conformance.s3_tests.stores import DAY_SECONDS, Store
from tests.functional.openid_provider import OpenIdProvider
from tests.support.aws_session import SESSION

STORAGE_CLASSES = {"WARM": "2+1", "COLD": "1+2"}
"""Names of our own, because rules may not move objects to AWS's classes after only a day."""
KMS_KEYS = ("testkey-1", "testkey-2")
AUDIENCE = "conformance"
_ALT_USER = "alt"

Section = dict[str, str]


def prepare_store(store: Store) -> None:
    """Create the KMS keys and the storage classes, which all accounts share."""
    for key in KMS_KEYS:
        store.admin("kms-key", "create", key)
    for name, scheme in STORAGE_CLASSES.items():
        store.admin("scheme", "class", "set", name, scheme)


def _create_account(store: Store, name: str) -> Section:
    account = store.admin("account", "create", name, "--email", f"{name}@example.com")
    return {
        "display_name": name,
        "user_id": account["canonical_id"],
        **{key: account[key] for key in ("account_id", "email", "access_key", "secret_key")},
    }


def _create_user(endpoint: str, account: Section) -> Section:
    iam = SESSION.client(
        "iam",
        endpoint_url=endpoint,
        region_name="us-east-1",
        aws_access_key_id=account["access_key"],
        aws_secret_access_key=account["secret_key"],
    )
    iam.create_user(UserName=_ALT_USER)
    statement = {"Effect": "Allow", "Action": "s3:*", "Resource": "*"}
    document = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    iam.put_user_policy(UserName=_ALT_USER, PolicyName="s3", PolicyDocument=document)
    key = iam.create_access_key(UserName=_ALT_USER)["AccessKey"]
    keys = {"access_key": key["AccessKeyId"], "secret_key": key["SecretAccessKey"]}
    return {**account, **keys, "user_id": _ALT_USER}


def create_identities(store: Store, prefix: str, is_alt_a_user: bool) -> dict[str, Section]:
    """Create accounts whose names begin with `prefix`, and return their configuration sections."""
    sections = {
        section: _create_account(store, f"{prefix}-{section.replace(' ', '-')}")
        for section in ("s3 main", "s3 tenant", "iam root", "iam alt root")
    }
    root = sections["iam"] = sections["iam root"]
    if is_alt_a_user:
        sections["s3 alt"] = _create_user(store.endpoints[0], root)
    else:
        sections["s3 alt"] = _create_account(store, f"{prefix}-s3-alt")
    sections["s3 tenant"]["tenant"] = "tenant"
    return sections


def describe_web_identity(provider: OpenIdProvider) -> Section:
    """Return the configuration section for the cases of AssumeRoleWithWebIdentity."""
    identity = {"aud": AUDIENCE, "azp": AUDIENCE, "sub": "ann"}
    # The suite's trust policies test `app_id`, and Ostraka offers each claim as a condition key.
    claims = {**identity, "app_id": AUDIENCE, "iss": provider.url, "exp": time.time() + 6 * 3600}
    tags = {"principal_tags": {"Department": ["Engineering", "Marketing"]}}
    return {
        **identity,
        "token": provider.maker.token(claims),
        "user_token": provider.maker.token({**claims, "https://aws.amazon.com/tags": tags}),
        "thumbprint": "0" * 40,
        "KC_REALM": provider.url.rpartition("/")[2],
    }


def write_configuration(
    path: Path, endpoint: str, sections: dict[str, Section], has_storage_classes: bool
) -> None:
    """Write the file that S3TEST_CONF names."""
    url = urlsplit(endpoint)
    settings: dict[str, dict[str, Any]] = {
        **sections,
        "DEFAULT": {"host": url.hostname, "port": url.port, "is_secure": False},
        "s3 main": {
            **sections["s3 main"],
            "kms_keyid": KMS_KEYS[0],
            "kms_keyid2": KMS_KEYS[1],
            "storage_classes": ",".join(STORAGE_CLASSES) if has_storage_classes else "",
            "lc_debug_interval": DAY_SECONDS,
        },
    }
    parser = configparser.RawConfigParser()
    parser.read_dict(settings)
    with path.open("w") as file:
        parser.write(file)
