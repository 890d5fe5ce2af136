"""Keeps the cluster key in the chart's Secret, and passes it to a pod that has drives.

Usage: cluster_key.py MOUNTED OUTPUT VOLUME...
MOUNTED is the key's file in the mounted Secret, and the pod's main container reads OUTPUT. Once
MOUNTED exists, this script does not call Kubernetes.

A key is generated only if the volumes of every pod are blank. Pod 0 writes a random challenge into
an annotation of the Secret, each blank pod repeats it in its own annotation, and pod 0 then saves
a key. A pod that holds a store never answers, and an answer to an earlier challenge does not count.

Environment variables:
    NAMESPACE, SECRET_NAME: the Secret.
    METADATA_FILE: a file with the labels and annotations of a new Secret.
    POD_NAME: the name of this pod, which ends in its number.
    PODS_FILE: a file that contains the number of pods.
    IMMUTABLE: if not empty, the Secret becomes immutable when it gets the key.
"""

import base64
import os
import sys
import time
from contextlib import suppress
from pathlib import Path

from kubernetes_api import Resource, WriteConflict, create_secret, read_secret, update_secret

SECRET_NAME = os.environ["SECRET_NAME"]
POD_NUMBER = int(os.environ["POD_NAME"].rpartition("-")[2])
KEY_NAME = "cluster.key"
KEY_SIZE_BYTES = 32
ROTATED_KEY_PREFIX = b"ostraka-cluster-keys-"
STORE_FILES = (KEY_NAME, "ostraka.json", "ostraka.drive")
ANSWER_PREFIX = "ostraka/blank-"
PAUSE_SECONDS = 1
WAIT_SECONDS_MAX = 600


def find_stored_key(volumes: list[Path]) -> bytes | None:
    """Return the key on the volumes, or None if they are blank. Exit if they hold a store without it."""
    for volume in volumes:
        file = volume / KEY_NAME
        key = file.read_bytes() if file.exists() else b""
        if len(key) == KEY_SIZE_BYTES or key.startswith(ROTATED_KEY_PREFIX):
            return key
    if any((volume / name).exists() for volume in volumes for name in STORE_FILES):
        sys.exit(
            f"the volumes hold a store, but neither they nor the Secret {SECRET_NAME} have its "
            f"cluster key: put your copy into that Secret as {KEY_NAME}. Without a copy, restart "
            "no pod: in mode cluster, helm/restore-secrets.sh reads the key from one that runs"
        )
    return None


def save_key(secret: Resource, key: bytes) -> None:
    """Save the key, and remove the answers of the pods."""
    annotations = secret["metadata"].get("annotations", {})
    answers = {name: None for name in annotations if name.startswith(ANSWER_PREFIX)}
    patch: Resource = {
        "metadata": {"annotations": answers},
        "data": {KEY_NAME: base64.b64encode(key).decode()},
    }
    update_secret(secret, patch | ({"immutable": True} if os.environ.get("IMMUTABLE") else {}))
    print(f"saved the cluster key in the Secret {SECRET_NAME}")


def report_blank(secret: Resource, own_challenge: str) -> list[int]:
    """Take the next step of a blank pod, and return the numbers of the pods that must still answer."""
    count = int(Path(os.environ["PODS_FILE"]).read_text())
    annotations = secret.get("metadata", {}).get("annotations", {})
    challenge = own_challenge if POD_NUMBER == 0 else annotations.get(f"{ANSWER_PREFIX}0")
    if challenge is None:
        return [0]
    silent = [pod for pod in range(count) if annotations.get(f"{ANSWER_PREFIX}{pod}") != challenge]
    if POD_NUMBER in silent:
        silent.remove(POD_NUMBER)
        answer = {f"{ANSWER_PREFIX}{POD_NUMBER}": challenge}
        secret = update_secret(secret, {"metadata": {"annotations": answer}})
    if POD_NUMBER == 0 and not silent:
        save_key(secret, os.urandom(KEY_SIZE_BYTES))
    return silent


def obtain_key(volumes: list[Path]) -> bytes:
    """Return the key in the Secret, after saving one there if that is safe. Raises OSError."""
    challenge = os.urandom(8).hex()
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    reported: list[int] = []
    while time.monotonic() < deadline:
        secret = read_secret(SECRET_NAME)
        if secret and (saved := secret.get("data", {}).get(KEY_NAME)):
            return base64.b64decode(saved)
        stored = find_stored_key(volumes)
        with suppress(WriteConflict):  # the next round reads the Secret again
            # An empty Secret would also empty the mounts of running pods, which may have the last
            # copy of a deleted key. A pod that is added to a cluster therefore never creates it.
            if not secret and (stored or POD_NUMBER == 0):
                secret = create_secret(SECRET_NAME, {})
            if secret and secret.get("data", {}).get(KEY_NAME):
                continue
            if secret and stored:
                save_key(secret, stored)
            elif (silent := report_blank(secret or {}, challenge)) and silent != reported:
                print(f"waiting for the pods {silent} to report blank volumes", flush=True)
                reported = silent
        time.sleep(PAUSE_SECONDS)
    sys.exit(
        f"the Secret {SECRET_NAME} has no cluster key, and the pods {reported} have not reported "
        "blank volumes: check that they can start, and read the log of their container cluster-key"
    )


if __name__ == "__main__":
    mounted, output, *own_volumes = map(Path, sys.argv[1:])
    try:
        cluster_key = mounted.read_bytes() if mounted.exists() else obtain_key(own_volumes)
    except OSError as error:
        sys.exit(
            f"the Secret {SECRET_NAME} has no cluster key, and this pod cannot save one ({error}). "
            f"If the store exists, put your copy into that Secret as {KEY_NAME}. Otherwise upgrade "
            "the release and let this pod reach the Kubernetes API, or set clusterKey.existingSecret"
        )
    output.touch(mode=0o600)
    output.write_bytes(cluster_key)
