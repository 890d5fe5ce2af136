"""A client that uploads, deletes and downloads files with rclone."""

import contextlib
import json
import os
import subprocess
import tempfile
import time
from pathlib import Path

from tests.endurance.boto_clients import choose_piece
from tests.endurance.client import Client, Location
from tests.endurance.cluster import PLAIN, RECOVERY_SECONDS
from tests.endurance.failures import RCLONE_FAILED
from tests.endurance.model import Piece
from tests.support.programs import find_program
from tests.support.store_process import CLEAN_ENVIRONMENT

FILES = 12
_OPTIONS = (
    "--retries=1",
    "--low-level-retries=1",
    "--s3-no-check-bucket",
    "--s3-upload-cutoff=5M",
    "--multi-thread-cutoff=5M",
    "--quiet",
)


class RcloneClient(Client):
    pause_seconds = 8.0

    def step(self) -> None:
        remote = f"s3:{PLAIN.name}/{self.prefix}"
        deleted, large, *others = map(str, self.chance.sample(range(FILES), 4))
        pieces = {name: choose_piece(self.chance) for name in others}
        pieces[large] = Piece.choose(self.chance, self.chance.randrange(7 << 20))
        with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as writes:
            for name, piece in pieces.items():
                Path(folder, name).write_bytes(piece.read())
                content = self.new_content(PLAIN, piece)
                writes.enter_context(self.writing(self._locate(name), content))
            self._run("copy", "--ignore-times", folder, remote)
        self.journal.count("bytes written", sum(piece.size_bytes for piece in pieces.values()))
        with self.writing(self._locate(deleted), None):
            self._run("delete", "--include", f"/{deleted}", remote)
        with tempfile.TemporaryDirectory() as folder:
            began = time.monotonic()
            self._run("copy", remote, folder)
            for path in (Path(folder, str(number)) for number in range(FILES)):
                with self.comparing(self._locate(path.name)) as model:
                    body = path.read_bytes() if path.exists() else None
                    model.record_read(body, began, time.monotonic())
        self.journal.count("rclone rounds")

    def _locate(self, name: str) -> Location:
        return Location(PLAIN, self.prefix + name)

    def _run(self, *words: str) -> None:
        machine, began = self.chance.choice(self._machines), time.monotonic()
        user = json.loads(self.cluster.user_credentials.read_text())
        environment = CLEAN_ENVIRONMENT | {
            "RCLONE_CONFIG": os.devnull,
            "RCLONE_CONFIG_S3_TYPE": "s3",
            "RCLONE_CONFIG_S3_PROVIDER": "Other",
            "RCLONE_CONFIG_S3_ENDPOINT": machine.url,
            "RCLONE_CONFIG_S3_REGION": "us-east-1",
            "RCLONE_CONFIG_S3_ACCESS_KEY_ID": user["access_key"],
            "RCLONE_CONFIG_S3_SECRET_ACCESS_KEY": user["secret_key"],
            "AWS_EC2_METADATA_DISABLED": "true",
            "NO_PROXY": machine.address,
        }
        done = subprocess.run(
            [find_program("rclone") or "rclone", *words, *_OPTIONS],
            env=environment,
            capture_output=True,
            text=True,
            timeout=RECOVERY_SECONDS,
            check=False,
        )
        if done.returncode:
            detail = f"{words[0]}: {' '.join(done.stderr.split())[-500:]}"
            raise self.record_failure(began, machine, RCLONE_FAILED, detail)
