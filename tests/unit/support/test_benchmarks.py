"""The benchmarks run as scripts, which puts their directory first on Python's search path."""

import sys

from tests.bench.__main__ import HERE


def test_no_benchmark_hides_a_module_of_the_standard_library():
    assert not {path.stem for path in HERE.iterdir()} & sys.stdlib_module_names
