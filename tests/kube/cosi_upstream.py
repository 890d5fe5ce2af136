"""Packages the controller and the sidecar of the COSI project, and installs the controller."""

import json
import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.kube.cluster import Cluster
from tests.kube.images import Builder, Image
from tests.kube.programs import CACHE, CommandFailed, Unavailable, run

VERSION = "v0.2.2"
COMMIT = "f75d47509dae3e4ed0fd18ce0a60474b78e8d29b"
CONTROLLER = Image("localhost/cosi-controller", VERSION)
SIDECAR = Image("localhost/cosi-sidecar", VERSION)
PROGRAMS = {CONTROLLER: "bin/controller", SIDECAR: "bin/sidecar"}
KINDS = ("bucketaccesses", "bucketclaims", "buckets")


def find_checkout() -> Path:
    """Return the checkout that has the manifests and both programs. Raises Unavailable."""
    checkout = Path(os.environ.get("COSI_CHECKOUT", "")).absolute()
    if not all((checkout / program).is_file() for program in PROGRAMS.values()):
        raise Unavailable(
            f"Set COSI_CHECKOUT to a checkout of COSI {VERSION} that has"
            f" {' and '.join(PROGRAMS.values())}."
        )
    if run("git", "-C", checkout, "rev-parse", "HEAD").strip() != COMMIT:
        raise Unavailable(f"{checkout} is not at COSI {VERSION}.")
    return checkout


def package_images(builder: Builder) -> None:
    """Put the programs into CONTROLLER and SIDECAR, unless these are cached. Raises Unavailable."""
    checkout = find_checkout()
    for image, program in PROGRAMS.items():
        builder.package(image, checkout / program)


@contextmanager
def installed_controller(cluster: Cluster) -> Iterator[None]:
    """Apply the project's own manifests, with the image packaged here, and delete them afterwards."""
    if "objectstorage.k8s.io" in cluster.kubectl("get", "crds", "--output=name"):
        raise Unavailable(f"{cluster.context} already has COSI. Use a disposable cluster.")
    for image in (CONTROLLER, SIDECAR):
        cluster.load(image)
    with tempfile.TemporaryDirectory(dir=CACHE) as overlay:
        original = "gcr.io/k8s-staging-sig-storage/objectstorage-controller"
        replaced = {"name": original, "newName": CONTROLLER.repository, "newTag": CONTROLLER.tag}
        base = os.path.relpath(find_checkout(), overlay)  # kustomize rejects an absolute path
        kustomization = {"resources": [base], "images": [replaced]}
        Path(overlay, "kustomization.yaml").write_text(json.dumps(kustomization))
        manifests = cluster.kubectl("kustomize", overlay)
    try:
        cluster.kubectl("apply", "--filename=-", stdin=manifests)
        cluster.kubectl("wait", "--for=condition=Established", "crds", "--all")
        yield
    finally:
        cluster.kubectl("delete", "--filename=-", "--ignore-not-found", stdin=manifests)


def remove_finalizers(cluster: Cluster) -> None:
    """Let Kubernetes delete the COSI objects and Secrets that remain after the driver is gone."""
    listing = cluster.kubectl("get", ",".join((*KINDS, "secrets")), "-A", "--output=json")
    for item in json.loads(listing)["items"]:
        metadata = item["metadata"]
        if any("objectstorage.k8s.io" in name for name in metadata.get("finalizers", ())):
            namespace = f"--namespace={metadata.get('namespace', 'default')}"
            patch = '--patch={"metadata": {"finalizers": null}}'
            try:
                cluster.kubectl(
                    "patch", item["kind"], metadata["name"], namespace, "--type=merge", patch
                )
            except CommandFailed as error:
                if "(NotFound)" not in str(error):  # the sidecar may have finished deleting it
                    raise
