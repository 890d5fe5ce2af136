"""Compiles the sources once before a parallel run, so that the workers do not all compile them."""

import compileall
import multiprocessing
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from _pytest.assertion import rewrite

from ops.runtime.cpu_limit import usable_cpus

ROOT = Path(__file__).parents[2]
PACKAGES = ("placement", "storage_node", "gateway", "ops")


def pytest_configure(config: pytest.Config) -> None:
    """Compile the source and test files that have changed."""
    is_worker = hasattr(config, "workerinput")
    if is_worker or not config.getoption("numprocesses", None) or sys.dont_write_bytecode:
        return
    for package in PACKAGES:
        compileall.compile_dir(ROOT / package, quiet=2, workers=usable_cpus())
    files = list(_test_files(config.args))
    count = usable_cpus()
    shares = [files[number::count] for number in range(count)]
    context = multiprocessing.get_context("fork")
    processes = [context.Process(target=_rewrite, args=(config, share)) for share in shares]
    for process in processes:
        process.start()
    for process in processes:
        process.join()


def _test_files(arguments: list[str]) -> Iterator[Path]:
    for argument in arguments:
        path = Path(argument.partition("::")[0]).absolute()
        yield from [path] if path.is_file() else path.rglob("test_*.py")


def _rewrite(config: pytest.Config, files: list[Path]) -> None:
    """Compile test files with pytest's assertion rewriting and store them in its cache."""
    for file in files:
        cache = rewrite.get_cache_dir(file)
        compiled = cache / (file.stem + rewrite.PYC_TAIL)
        if rewrite._read_pyc(file, compiled) is None and rewrite.try_makedirs(cache):
            digest, code = rewrite._rewrite_test(file, config)
            rewrite._write_pyc(config.stash[rewrite.assertstate_key], code, digest, compiled)
