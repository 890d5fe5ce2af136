"""Writes a storage node's zone to a file, taking it from a label of the Kubernetes node.

Usage: zone.py LABEL FILE, with NODE_NAME in the environment. If the label is missing, the zone is
`default`, the same as for a storage node that is started without a zone.
"""

import json
import os
import ssl
import sys
import urllib.request
from pathlib import Path
from urllib.parse import quote

IDENTITY = Path(os.environ.get("IDENTITY_FOLDER", "/var/run/secrets/kubernetes.io/serviceaccount"))


DEFAULT = "default"


def fetch_zone(node: str, label: str) -> str:
    """Read the node's label from the Kubernetes API, or return the default zone if it is unset."""
    host = os.environ["KUBERNETES_SERVICE_HOST"]
    port = os.environ["KUBERNETES_SERVICE_PORT"]
    where = f"[{host}]" if ":" in host else host
    request = urllib.request.Request(
        f"https://{where}:{port}/api/v1/nodes/{quote(node, safe='')}",
        headers={"Authorization": "Bearer " + (IDENTITY / "token").read_text().strip()},
    )
    trusted = ssl.create_default_context(cafile=str(IDENTITY / "ca.crt"))
    # The CAs of EKS, MicroK8s and older GKE lack the key identifiers that Python 3.13 requires. The
    # chain, the host name and the dates are still verified.
    trusted.verify_flags &= ~ssl.VERIFY_X509_STRICT
    with urllib.request.urlopen(request, timeout=20, context=trusted) as response:
        labels = json.load(response)["metadata"].get("labels", {})
    return labels.get(label) or DEFAULT


if __name__ == "__main__":
    zone = fetch_zone(os.environ["NODE_NAME"], sys.argv[1])
    Path(sys.argv[2]).write_text(zone)
    print(f"zone {zone}")
