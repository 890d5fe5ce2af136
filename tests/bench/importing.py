"""Compares `ostraka import` with `rclone sync`, both from MinIO into Ostraka on this machine.

It needs minio and rclone in PATH, and prints no rows without them. Both programs use the same number
of transfers. Their times include starting up, and for the import also its final verification.
Each program runs twice, and its faster run counts.
"""

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from tests.support.minio_process import MinioProcess, minio_server
from tests.support.store_process import CLEAN_ENVIRONMENT, PROGRAM, StoreProcess, served

CASES = {"1KiB": (1 << 10, 6000), "64MiB": (64 << 20, 32)}
"""The size and number of the objects in each case."""
TRANSFERS = "32"


class Usage(NamedTuple):
    seconds: float
    cpu_seconds: float
    memory_mib: int


def fill(minio: MinioProcess, bucket: str, size_bytes: int, count: int) -> None:
    s3, body = minio.client(request_checksum_calculation="when_required"), os.urandom(size_bytes)
    s3.create_bucket(Bucket=bucket)
    with ThreadPoolExecutor(4) as pool:
        keys = (f"{number % 20}/{number}" for number in range(count))
        list(pool.map(lambda key: s3.put_object(Bucket=bucket, Key=key, Body=body), keys))


def environment_of(minio: MinioProcess, store: StoreProcess, home: Path) -> dict[str, str]:
    variables = {
        **CLEAN_ENVIRONMENT,
        "RCLONE_LOG_LEVEL": "ERROR",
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


def timed(command: list[str], environment: dict[str, str]) -> Usage:
    os.sync()
    began = time.monotonic()
    with subprocess.Popen(command, env=environment, stdout=sys.stderr) as process:
        _, status, usage = os.wait4(process.pid, 0)
    assert status == 0, command
    return Usage(time.monotonic() - began, usage.ru_utime + usage.ru_stime, usage.ru_maxrss >> 10)


def copy_once(program: str, minio: MinioProcess, directory: Path) -> Usage:
    """Copy the bucket into a new store."""
    with served(directory / "store") as store:
        command = ["rclone", "sync", "old:objects", "new:objects", "--metadata"]
        if program == "import":
            command = [sys.executable, "-c", PROGRAM, "import", minio.endpoint]
            command += ["--dir", str(store.directory)]
        usage = timed([*command, "--transfers", TRANSFERS], environment_of(minio, store, directory))
    shutil.rmtree(store.directory)
    return usage


def measure(case: str, directory: Path) -> dict[str, object]:
    size_bytes, count = CASES[case]
    runs: dict[str, list[Usage]] = {"import": [], "rclone": []}
    with minio_server(directory / "minio") as minio:
        fill(minio, "objects", size_bytes, count)
        for program in ("import", "rclone", "rclone", "import"):
            runs[program].append(copy_once(program, minio, directory))
    ours, theirs = min(runs["import"]), min(runs["rclone"])
    return {
        "case": f"{count} x {case}",
        "import s": round(ours.seconds, 1),
        "rclone s": round(theirs.seconds, 1),
        "times as fast": round(theirs.seconds / ours.seconds, 2),
        "import CPU s": round(ours.cpu_seconds, 1),
        "rclone CPU s": round(theirs.cpu_seconds, 1),
        "import MiB": ours.memory_mib,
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
