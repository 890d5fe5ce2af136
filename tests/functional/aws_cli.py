"""Runs the real AWS CLI."""

import subprocess
from collections.abc import Callable, Mapping, Sequence

from tests.support.botocore_programs import AWS, run_program

Aws = Callable[..., str]


def run_aws(
    arguments: Sequence[str], environment: Mapping[str, str], timeout_seconds: float
) -> subprocess.CompletedProcess[str]:
    """Run one command to completion. Raise subprocess.TimeoutExpired if it takes too long."""
    return run_program([AWS, *arguments], environment, timeout_seconds)
