"""Compares `ostraka import` with `rclone sync`, both from MinIO into Ostraka on this machine.

It needs minio and rclone in PATH, and prints no rows without them. Both programs use the same number
of transfers. Their times include starting up, and for the import also its final verification.
"""

import argparse
import json
import os
import resource
import shutil
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.support.minio_process import MinioProcess, minio_server
from tests.support.store_process import CLEAN_ENVIRONMENT, PROGRAM, StoreProcess, served

CASES = {"1KiB": (1 << 10, 6000), "64MiB": (64 << 20, 16)}
"""The size and number of the objects in each case."""
TRANSFERS = "32"


def fill(minio: MinioProcess, bucket: str, size_bytes: int, count: int) -> None:
    s3, body = minio.client(request_checksum_calculation="when_required"), os.urandom(size_bytes)
    s3.create_bucket(Bucket=bucket)
    with ThreadPoolExecutor(4) as pool:
        keys = (f"{number % 20}/{number}" for number in range(count))
        list(pool.map(lambda key: s3.put_object(Bucket=bucket, Key=key, Body=body), keys))


def environment_of(minio: MinioProcess, store: StoreProcess, home: Path) -> dict[str, str]:
    variables = {
        **CLEAN_ENVIRONMENT,
        "XDG_STATE_HOME": str(home),
        "RCLONE_CONFIG": str(home / "rclone.conf"),
        "OSTRAKA_SOURCE_ACCESS_KEY": minio.credentials[0],
        "OSTRAKA_SOURCE_SECRET_KEY": minio.credentials[1],
    }
    for name, remote in (("OLD", minio), ("NEW", store)):
        settings = {
            "TYPE": "s3",
            "PROVIDER": "Minio",
            "ENDPOINT": remote.endpoint,
            "ACCESS_KEY_ID": remote.credentials[0],
            "SECRET_ACCESS_KEY": remote.credentials[1],
        }
        variables |= {f"RCLONE_CONFIG_{name}_{key}": value for key, value in settings.items()}
    return variables


def timed(command: list[str], environment: dict[str, str]) -> tuple[float, float]:
    """Run a command, and return its elapsed seconds and its own CPU seconds."""
    os.sync()
    began, cpu = time.monotonic(), sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return time.monotonic() - began, sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - cpu


def measure(case: str, directory: Path) -> dict[str, object]:
    size_bytes, count = CASES[case]
    with minio_server(directory / "minio") as minio, served(directory / "store") as store:
        fill(minio, "objects", size_bytes, count)
        environment = environment_of(minio, store, directory)
        # The import runs first, so rclone gets the warmer caches.
        ours = [
            sys.executable,
            "-c",
            PROGRAM,
            "import",
            minio.endpoint,
            "--dir",
            str(store.directory),
        ]
        seconds, cpu = timed([*ours, "--transfers", TRANSFERS], environment)
        theirs = ["rclone", "sync", "old:objects", "new:rclone", "--metadata"]
        rclone_seconds, rclone_cpu = timed([*theirs, "--transfers", TRANSFERS], environment)
    return {
        "case": f"{count} x {case}",
        "import s": round(seconds, 1),
        "rclone s": round(rclone_seconds, 1),
        "times as fast": round(rclone_seconds / seconds, 2),
        "import CPU s": round(cpu, 1),
        "rclone CPU s": round(rclone_cpu, 1),
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--case", choices=CASES, action="append", help="default: all")
    parser.add_argument("--json", action="store_true")
    arguments = parser.parse_args()
    rows = []
    if shutil.which("minio") and shutil.which("rclone"):
        for case in arguments.case or CASES:
            with tempfile.TemporaryDirectory() as directory:
                rows.append(measure(case, Path(directory)))
    else:
        print("Skipped: minio and rclone are not in PATH.", file=sys.stderr)
    print(json.dumps(rows, indent=None if arguments.json else 2))


if __name__ == "__main__":
    main()
