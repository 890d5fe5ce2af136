"""Runs the examples of cosi.md with the chart and the upstream COSI controller and sidecar."""

import base64
import json
import os
import re
import shutil
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import pytest

from tests.kube import cosi_upstream
from tests.kube.__main__ import choose_builder, open_cluster
from tests.kube.api import ApiError
from tests.kube.cluster import choose_context
from tests.kube.programs import CACHE, REPOSITORY, Unavailable, self_signed_certificate
from tests.kube.release import CHART, FULL_NAME, LAYOUTS, Release, chart_values, image_values
from tests.support.waiting import eventually

pytestmark = [pytest.mark.kube, pytest.mark.timeout(3600)]

WAIT_SECONDS = 300
PRELUDE = """
import boto3, botocore.exceptions, json, os
def client(service, key, secret, endpoint):
    return boto3.client(service, "us-east-1", endpoint_url=endpoint, aws_access_key_id=key,
                        aws_secret_access_key=secret, verify="/etc/ostraka/tls/ca.crt")
if info:
    bucket, keys = info["bucketName"], info["secretS3"]
    s3 = client("s3", keys["accessKeyID"], keys["accessSecretKey"], keys["endpoint"])
else:
    root = os.environ["OSTRAKA_ROOT_ACCESS_KEY"], os.environ["OSTRAKA_ROOT_SECRET_KEY"]
    s3, iam = (client(service, *root, endpoint) for service in ("s3", "iam"))
try:
    print(json.dumps(eval(expression), default=str))
except botocore.exceptions.ClientError as error:
    print(json.dumps(error.response["Error"]["Code"]))
"""


def documented_example(kind: str) -> str:
    """Return the first YAML example in cosi.md that has an object of this kind."""
    text = (REPOSITORY / "ops/docs/cosi.md").read_text()
    examples: list[str] = re.findall(r"```yaml\n(.*?)```", text, re.DOTALL)
    return next(example for example in examples if f"kind: {kind}\n" in example)


def create_tls_secret(release: Release) -> None:
    data = self_signed_certificate(f"{FULL_NAME}.{release.namespace}.svc")
    secret = {"metadata": {"name": "s3-tls"}, "stringData": data}
    release.api.request(release.path("secrets"), "POST", secret)


@pytest.fixture(scope="module")
def release(request: pytest.FixtureRequest) -> Iterator[Release]:
    """A store with TLS and the driver, in a namespace that enforces the restricted standard."""
    with ExitStack() as stack:
        try:
            context = choose_context(os.environ.get("CONTEXT", ""))
            builder = choose_builder(context, use_buildah=False)
            cosi_upstream.package_images(builder)
            image = builder.ostraka(REPOSITORY)
            cluster = stack.enter_context(open_cluster(context, keep=False))
            cluster.load(image)
            stack.enter_context(cosi_upstream.installed_controller(cluster))
        except Unavailable as error:
            pytest.skip(str(error))
        release = Release(cluster, LAYOUTS["single"], CACHE / "results")
        stack.callback(release.delete)
        stack.callback(cosi_upstream.remove_finalizers, cluster)
        label = "pod-security.kubernetes.io/enforce=restricted"
        release.kubectl("label", "namespace", release.namespace, label)
        create_tls_secret(release)
        values = chart_values(release.layout, image, None) | {
            "console": {},
            "provisioning": {},
            "tls": {"enabled": True, "existingSecret": "s3-tls"},
            "networkPolicy": {"s3From": [{"podSelector": {"matchLabels": {"app": "none"}}}]},
            "cosi": {
                "enabled": True,
                "deletionPolicy": "Delete",
                "parameters": {"versioning": True, "quota": 1_000_000_000},
                "sidecar": {"image": image_values(cosi_upstream.SIDECAR)},
            },
        }
        release.install(CHART, values)
        release.wait_for_rollout()
        yield release
    if not request.session.testsfailed:
        shutil.rmtree(release.recorder.directory)


def find(release: Release, kind: str, name: str) -> Any:
    """Return a Secret or a COSI object in the release's namespace, or None."""
    api = "/api/v1" if kind == "secrets" else "/apis/objectstorage.k8s.io/v1alpha1"
    try:
        return release.api.request(f"{api}/namespaces/{release.namespace}/{kind}/{name}")
    except ApiError as error:
        if error.status != 404:
            raise
        return None


def wait_for_bucket_info(release: Release, access: str, secret: str) -> Any:
    def is_granted() -> bool:
        return bool(find(release, "bucketaccesses", access).get("status", {}).get("accessGranted"))

    eventually(is_granted, WAIT_SECONDS, f"the access {access} was not granted")
    encoded = find(release, "secrets", secret)["data"]["BucketInfo"]
    return json.loads(base64.b64decode(encoded))["spec"]


def wait_for_field(release: Release, resource: str, jsonpath: str) -> None:
    release.kubectl(
        "wait", resource, f"--for=jsonpath={jsonpath}", f"--timeout={WAIT_SECONDS - 10}s"
    )


def delete_and_wait(release: Release, kind: str, name: str) -> None:
    release.kubectl("delete", kind, name, f"--timeout={WAIT_SECONDS - 10}s")


def evaluate(release: Release, expression: str, info: Any = None) -> Any:
    """Evaluate boto3 calls in the driver's pod, and return their result or their error code.

    The calls use the keys in a BucketInfo, or else root's.
    """
    endpoint = f"https://{FULL_NAME}.{release.namespace}.svc:9000"
    program = f"info, endpoint, expression = {(info, endpoint, expression)!r}\n{PRELUDE}"
    pod = (f"deploy/{FULL_NAME}-cosi", "--container=cosi", "--stdin")
    return json.loads(release.kubectl("exec", *pod, "--", "python", "-", stdin=program))


def list_users(release: Release) -> Any:
    return evaluate(release, "iam.list_users()['Users']")


def test_a_claim_and_an_access_give_a_bucket_until_they_are_deleted(release: Release) -> None:
    example = documented_example("BucketAccess")
    reader = example.partition("---\n")[2].replace("photos-app", "photos-reader")
    reader = reader.replace("photos-keys", "reader-keys").replace(
        FULL_NAME, f"{FULL_NAME}-read-only"
    )
    release.kubectl("apply", "--filename=-", stdin=f"{example}---\n{reader}")
    writes = wait_for_bucket_info(release, "photos-app", "photos-keys")
    reads = wait_for_bucket_info(release, "photos-reader", "reader-keys")
    put = "s3.put_object(Bucket=bucket, Key='a', Body=b'clay')"
    get = "s3.get_object(Bucket=bucket, Key='a')['Body'].read().decode()"
    assert "VersionId" in evaluate(release, put, writes)
    assert evaluate(release, get, reads) == "clay"
    assert evaluate(release, put, reads) == "AccessDenied"

    release.kubectl("delete", "pod", "--selector=app.kubernetes.io/component=cosi")
    release.wait_for_rollout()
    delete_and_wait(release, "bucketaccess", "photos-reader")
    assert evaluate(release, get, reads) == "InvalidAccessKeyId"
    assert find(release, "secrets", "reader-keys") is None
    assert evaluate(release, get, writes) == "clay"
    delete_and_wait(release, "bucketaccess", "photos-app")
    assert list_users(release) == []

    bucket = writes["bucketName"]
    release.kubectl("delete", "bucketclaim", "photos", "--wait=false")
    events = f"/api/v1/events?fieldSelector=involvedObject.name={bucket}"
    eventually(lambda: "is not empty" in str(release.api.request(events)), WAIT_SECONDS)
    assert evaluate(release, f"s3.list_objects_v2(Bucket='{bucket}')['KeyCount']") == 1
    patch = {"spec": {"parameters": {"deleteObjects": "true"}}}
    release.kubectl("patch", "bucket", bucket, "--type=merge", f"--patch={json.dumps(patch)}")
    eventually(lambda: find(release, "bucketclaims", "photos") is None, WAIT_SECONDS)
    assert evaluate(release, f"s3.list_objects_v2(Bucket='{bucket}')") == "NoSuchBucket"


def test_an_existing_bucket_is_shared_and_kept(release: Release) -> None:
    evaluate(
        release, "s3.create_bucket(Bucket='archive'), s3.put_object(Bucket='archive', Key='a')"
    )
    example = documented_example("Bucket").replace(".clay", f".{release.namespace}")
    access = documented_example("BucketAccess").partition("---\n")[2].replace("photos", "archive")
    bucket, _, claim = example.partition("---\n")
    release.kubectl("apply", "--filename=-", stdin=bucket)
    wait_for_field(release, "bucket/archive", "{.status.bucketReady}=true")
    release.kubectl("apply", "--filename=-", stdin=f"{claim}---\n{access}")
    info = wait_for_bucket_info(release, "archive-app", "archive-keys")
    assert evaluate(release, "s3.list_objects_v2(Bucket=bucket)['KeyCount']", info) == 1
    delete_and_wait(release, "bucketaccess", "archive-app")
    delete_and_wait(release, "bucketclaim", "archive")
    assert evaluate(release, "s3.list_objects_v2(Bucket='archive')['KeyCount']") == 1
    assert list_users(release) == []


def test_deleting_a_claim_before_its_access_leaves_no_user(release: Release) -> None:
    example = documented_example("BucketAccess").replace("photos", "drafts")
    release.kubectl("apply", "--filename=-", stdin=example)
    bucket = wait_for_bucket_info(release, "drafts-app", "drafts-keys")["bucketName"]
    # The controller adds the finalizer last. A claim without it is deleted without the driver.
    wait_for_field(release, "bucketclaim/drafts", "{.metadata.finalizers[0]}")
    delete_and_wait(release, "bucketclaim", "drafts")
    assert evaluate(release, f"s3.list_objects_v2(Bucket='{bucket}')") == "NoSuchBucket"
    assert list_users(release) == []
