"""Runs inside the tools' environment: Helm against a live API server.

Standard input: {"chart": path, "kubeconfig": text, "steps": [{"do": "install" | "upgrade" |
"uninstall", "namespace": …, "values": {…}, "dry_run": bool}, …]}. Standard output: for each step
{"error": text, "seconds": …}.
"""

import json
import sys
import time
from typing import Any

import helm_python  # type: ignore[import-not-found]

RELEASE = "pots"


def step(request: dict[str, Any], action: dict[str, Any]) -> dict[str, Any]:
    """Run one Helm action."""
    began = time.monotonic()
    error = ""
    with helm_python.Config(
        kubeconfig_content=request["kubeconfig"], namespace=action["namespace"]
    ) as config:
        try:
            if action["do"] == "uninstall":
                config.uninstall(RELEASE)
            else:
                act = config.install if action["do"] == "install" else config.upgrade
                act(
                    request["chart"],
                    RELEASE,
                    action["values"],
                    namespace=action["namespace"],
                    dry_run="server" if action.get("dry_run") else None,
                )
        except helm_python.HelmError as failed:
            error = str(failed)
    return {"error": error, "seconds": round(time.monotonic() - began, 2)}


def main() -> None:
    request = json.load(sys.stdin)
    json.dump([step(request, action) for action in request["steps"]], sys.stdout)


if __name__ == "__main__":
    main()
