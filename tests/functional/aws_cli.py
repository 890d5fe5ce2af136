"""Runs the real AWS CLI, forking each command from a process that has already imported it."""

import multiprocessing
import os
import subprocess
import sys
import tempfile
from collections.abc import Callable, Mapping, Sequence

Aws = Callable[..., str]

_PROCESSES = multiprocessing.get_context("forkserver")
_PROCESSES.set_forkserver_preload(["awscli.clidriver", "awscli.handlers", "boto3.s3.transfer"])


def run_aws(
    arguments: Sequence[str], environment: Mapping[str, str], timeout_seconds: float
) -> subprocess.CompletedProcess[str]:
    """Run one command to completion. Raise subprocess.TimeoutExpired if it takes too long."""
    with (
        tempfile.NamedTemporaryFile("r", encoding="utf-8") as output,
        tempfile.NamedTemporaryFile("r", encoding="utf-8") as errors,
    ):
        args = (list(arguments), dict(environment), output.name, errors.name)
        process = _PROCESSES.Process(target=_run_in_child, args=args)
        process.start()
        process.join(timeout_seconds)
        if process.exitcode is None:
            process.kill()
            raise subprocess.TimeoutExpired(["aws", *arguments], timeout_seconds)
        return subprocess.CompletedProcess(
            ["aws", *arguments], process.exitcode, output.read(), errors.read()
        )


def _run_in_child(
    arguments: list[str], environment: dict[str, str], output: str, errors: str
) -> None:
    from awscli import clidriver

    data = os.environ["AWS_DATA_PATH"]  # set when awscli was imported
    os.environ.clear()
    os.environ.update({**environment, "AWS_DATA_PATH": data})
    for number, path in ((1, output), (2, errors)):
        descriptor = os.open(path, os.O_WRONLY)
        os.dup2(descriptor, number)
        os.close(descriptor)
    sys.argv = ["aws", *arguments]
    sys.exit(clidriver.main())
