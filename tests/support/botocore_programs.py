"""Runs programs that use botocore, forking each from a process that has loaded the service models."""

import multiprocessing
import os
import runpy
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence

AWS = "aws"

_PROCESSES = multiprocessing.get_context("forkserver")
_PROCESSES.set_forkserver_preload([__name__, "tests.support.botocore_preload"])


def run_program(
    command: Sequence[str], environment: Mapping[str, str], timeout_seconds: float
) -> subprocess.CompletedProcess[str]:
    """Run `AWS` or a Python script. Raise subprocess.TimeoutExpired if it takes too long."""
    with (
        tempfile.NamedTemporaryFile("r", encoding="utf-8") as output,
        tempfile.NamedTemporaryFile("r", encoding="utf-8") as errors,
    ):
        args = (list(command), dict(environment), output.name, errors.name)
        process = _PROCESSES.Process(target=_run_in_child, args=args)
        process.start()
        process.join(timeout_seconds)
        if process.exitcode is None:
            process.kill()
            raise subprocess.TimeoutExpired(command, timeout_seconds)
        return subprocess.CompletedProcess(command, process.exitcode, output.read(), errors.read())


def _run_in_child(
    command: list[str], environment: dict[str, str], output: str, errors: str
) -> None:
    from awscli import clidriver

    data = os.environ["AWS_DATA_PATH"]  # set when awscli was imported
    os.environ.clear()
    os.environ.update(environment)
    for number, path in ((1, output), (2, errors)):
        descriptor = os.open(path, os.O_WRONLY)
        os.dup2(descriptor, number)
        os.close(descriptor)
    sys.argv = command
    if command[0] == AWS:
        os.environ["AWS_DATA_PATH"] = data
        sys.exit(clidriver.main())
    runpy.run_path(command[0], run_name="__main__")
