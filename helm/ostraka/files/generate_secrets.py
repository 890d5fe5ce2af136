"""Generates the values that the chart's Secrets lack, and protects the Secrets from pruning.

Usage: generate_secrets.py NAME=KEY,KEY... ..., with NAMESPACE and METADATA_FILE in the environment.

A value that exists is never changed. The cluster key is only protected here. cluster_key.py
generates it, because that requires a look at the volumes.
"""

import base64
import secrets
import string
import sys
from collections.abc import Callable

from kubernetes_api import (
    Resource,
    WriteConflict,
    create_secret,
    read_secret,
    read_secret_metadata,
    share_ownership,
    update_secret,
)

ATTEMPTS = 5


def generate_text(alphabet: str, length: int) -> bytes:
    return "".join(secrets.choice(alphabet) for _ in range(length)).encode()


GENERATORS: dict[str, Callable[[], bytes]] = {
    "access-key": lambda: generate_text(string.ascii_uppercase + string.digits, 20),
    "secret-key": lambda: generate_text(string.ascii_letters + string.digits, 40),
    "session.key": lambda: secrets.token_bytes(32),
}


def build_protection() -> Resource:
    """Return the metadata patch after which no tool prunes a Secret that a manifest once listed."""
    applied = {"kubectl.kubernetes.io/last-applied-configuration": None}
    return {
        "annotations": read_secret_metadata()["annotations"] | applied,
        "labels": {"applyset.kubernetes.io/part-of": None},
    }


def complete_secret(name: str, keys: list[str]) -> list[str]:
    """Add the missing keys to the Secret and return them. Raises OSError or WriteConflict."""
    secret = read_secret(name)
    present = secret.get("data", {}) if secret else {}
    missing = [key for key in keys if key in GENERATORS and not present.get(key)]
    added = {key: base64.b64encode(GENERATORS[key]()).decode() for key in missing}
    if secret is not None:
        secret = update_secret(secret, {"metadata": build_protection(), "data": added})
        if secret.get("data"):
            share_ownership(secret)
    elif added:
        create_secret(name, added)
    return missing


def ensure_secret(name: str, keys: list[str]) -> None:
    """Complete the Secret, or exit with the reason."""
    for _ in range(ATTEMPTS):
        try:
            added = complete_secret(name, keys)
        except WriteConflict:
            continue
        except OSError as error:
            sys.exit(
                f"cannot save the Secret {name} ({error}): let this pod reach the Kubernetes API "
                "and get, create and patch that Secret, or name your own as existingSecret"
            )
        print(f"Secret {name}: generated {', '.join(added) or 'nothing'}")
        return
    sys.exit(f"the Secret {name} keeps changing: stop the program that writes it")


if __name__ == "__main__":
    for argument in sys.argv[1:]:
        secret_name, _, key_names = argument.partition("=")
        ensure_secret(secret_name, key_names.split(","))
