"""Writes a storage node's zone to a file, taking it from a label of the Kubernetes node.

Usage: zone.py LABEL FILE, with NODE_NAME in the environment. If the label is missing, the zone is
`default`, the same as for a storage node that is started without a zone.
"""

import os
import sys
from pathlib import Path
from urllib.parse import quote

from kubernetes_api import call_api

DEFAULT = "default"


def fetch_zone(node: str, label: str) -> str:
    """Read the node's label from the Kubernetes API, or return the default zone if it is unset."""
    labels = call_api(f"nodes/{quote(node, safe='')}")["metadata"].get("labels", {})
    return labels.get(label) or DEFAULT


if __name__ == "__main__":
    zone = fetch_zone(os.environ["NODE_NAME"], sys.argv[1])
    Path(sys.argv[2]).write_text(zone)
    print(f"zone {zone}")
