"""Fuzz the parsers: `python -m tests.fuzz [TARGET …] --seconds 600`.

Each target runs in its own process under atheris, a coverage-guided fuzzer. Atheris is not a pinned
dependency, so run `pip install atheris` first. A failure stops its target and is printed with the
input. An input that takes more than five seconds counts as a hang.
"""

import argparse
import importlib
import re
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any


def _fuzz(name: str, seconds: int, directory: str) -> None:
    """Fuzz one target in the current process. This function does not return."""
    atheris: Any = importlib.import_module("atheris")
    with atheris.instrument_imports(include=["gateway"]):
        from tests.fuzz.targets import TARGETS
    target = TARGETS[name]
    corpus = Path(directory)
    for number, seed in enumerate(target.seeds):
        (corpus / f"seed-{number}").write_bytes(seed)
    options = [f"-max_total_time={seconds}", "-timeout=5", "-max_len=8192", "-rss_limit_mb=2048"]
    atheris.Setup(
        [
            sys.argv[0],
            *options,
            f"-artifact_prefix={directory}/",
            "-print_final_stats=1",
            directory,
        ],
        target.feed,
    )
    atheris.Fuzz()


def main() -> int:
    """Run the targets in sequence. Return 1 if any target fails."""
    parser = argparse.ArgumentParser(prog="tests.fuzz", description=__doc__)
    parser.add_argument("targets", nargs="*")
    parser.add_argument("--seconds", type=int, default=60)
    parser.add_argument("--in", dest="folder", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.folder:
        _fuzz(options.targets[0], options.seconds, options.folder)
    from tests.fuzz.targets import TARGETS

    unknown = set(options.targets) - TARGETS.keys()
    if unknown:
        parser.error(f"no such target: {min(unknown)} (there are {', '.join(TARGETS)})")
    failed = False
    for name in options.targets or TARGETS:
        with tempfile.TemporaryDirectory() as directory:
            failed |= not _run(name, options.seconds, Path(directory))
    return int(failed)


def _run(name: str, seconds: int, directory: Path) -> bool:
    """Fuzz one target in a subprocess, print a summary and return whether it passed."""
    command = [sys.executable, "-m", "tests.fuzz", name, "--in", str(directory)]
    command += ["--seconds", str(seconds)]
    ended = subprocess.run(command, capture_output=True, text=True, errors="replace", check=False)
    count = re.search(r"number_of_executed_units: *(\d+)", ended.stderr)
    clean = ended.returncode == 0
    print(
        f"{name}: {count[1] if count else '?'} inputs, {'clean' if clean else 'a finding'}",
        flush=True,
    )
    if not clean:
        print(ended.stderr[-6000:])
        for kind in ("crash", "timeout", "oom"):
            for artifact in directory.glob(f"{kind}-*"):
                print(f"  {artifact.name}: {artifact.read_bytes()!r}")
    return clean


if __name__ == "__main__":
    sys.exit(main())
