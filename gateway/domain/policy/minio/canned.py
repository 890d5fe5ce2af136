"""The policies that every MinIO server has, in MinIO's dialect."""

import json
from typing import Final


def _build_allow_policy(*statements: str) -> str:
    """Return a policy with one statement for each string of space-separated actions."""
    listed = [
        {"Effect": "Allow", "Action": actions.split(), "Resource": ["arn:aws:s3:::*"]}
        for actions in statements
    ]
    return json.dumps({"Version": "2012-10-17", "Statement": listed})


CANNED_POLICIES: Final = {
    "consoleAdmin": _build_allow_policy("admin:*", "s3:*"),
    "diagnostics": _build_allow_policy(
        """admin:BandwidthMonitor admin:ConsoleLog admin:OBDInfo admin:Profiling admin:Prometheus
        admin:ServerInfo admin:ServerTrace admin:TopLocksInfo"""
    ),
    "readonly": _build_allow_policy("s3:GetBucketLocation s3:GetObject"),
    "readwrite": _build_allow_policy("s3:*"),
    "writeonly": _build_allow_policy("s3:PutObject"),
}
"""Documents by name. Each is created in an account when it is first attached there."""
