"""Repeats tests and prints which failed, how often: `make flaky RUNS=20 TESTS=tests/unit/placement/rpc/test_rpc.py`."""

import argparse
import re
import subprocess
import sys
import time
from collections import Counter

FAILED = re.compile(r"^(?:FAILED|ERROR) (\S+::.+?)(?: - .*)?$", re.MULTILINE)


def main() -> int:
    """Return 0 if every run passed."""
    parser = argparse.ArgumentParser(prog="tests.flaky")
    parser.add_argument("--runs", type=int, default=20)
    options, arguments = parser.parse_known_args()
    failed: Counter[str] = Counter()
    red = 0
    for number in range(1, options.runs + 1):
        began = time.monotonic()
        done = subprocess.run(
            [sys.executable, "-m", "pytest", "-q", "-rfE", *arguments],
            capture_output=True,
            text=True,
            check=False,
        )
        names = FAILED.findall(done.stdout)
        failed.update(names)
        red += done.returncode != 0
        seconds = time.monotonic() - began
        print(f"run {number}: {done.stdout.splitlines()[-1:]}, {seconds:.0f} s", flush=True)
        if done.returncode:
            print(done.stdout[-10_000:] + done.stderr[-2_000:], flush=True)
    print(f"{red} of {options.runs} runs failed")
    for name, count in failed.most_common():
        print(f"{count:4} x {name}")
    return 1 if red else 0


if __name__ == "__main__":
    sys.exit(main())
