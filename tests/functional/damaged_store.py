"""Damages one file of a store at a time and checks the result as a client and an operator."""

import contextlib
import io
import json
import re
import shutil
import sqlite3
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

from botocore.exceptions import BotoCoreError, ClientError
from typer.testing import CliRunner

from ops.cli.admin.main import admin
from storage_node.formats.checked_fields import has_valid_checksum
from tests.functional.sample_objects import MIB, bytes_of
from tests.functional.store_contents import contents, differences, fill
from tests.functional.stored_files import (
    Kind,
    damages,
    fields_of,
    files_of,
    kind_of,
    lasting_records,
)
from tests.support.health_oracle import check_health
from tests.support.store_process import StoreProcess
from tests.support.waiting import eventually

FAST_SWEEP = {
    "ops.keeper.gc.sweep.FIRST_PASS_DELAY_SECONDS": 0.5,
    "ops.keeper.gc.sweep.EVERY_SECONDS": 2.0,
    "ops.keeper.gc.sweep.GRACE_SECONDS": 0.5,
    "ops.keeper.gc.orphan_rules.RETENTION_HOURS": 0.0,
}
FAST_SCRUB = {"OSTRAKA_SCRUB_PASS_SECONDS": "2"}
STARTUP_BANNER = re.compile(r"ready |admin |no web console|use it with|  export |  aws s3|$")
HEAL_SECONDS = 60.0
TOLERANCE = 2


RUNNING, STOPPED, KILLED = "running", "stopped", "killed"


@dataclass(frozen=True)
class Outcome:
    """The result of damaging one file. `failure` is empty if all checks passed."""

    message: str
    seconds: float
    failure: str = ""


def status_of(store: StoreProcess) -> dict[str, Any]:
    """Return the store's status, retrying while the metadata is being reopened."""
    end = time.monotonic() + 60
    while True:
        store.read(0)  # drain the output pipe, or the store would block on it
        result = store.run_admin("status", "--json")
        if result.exit_code == 0:
            status: dict[str, Any] = json.loads(result.stdout)
            return status
        assert time.monotonic() < end, f"no status: {result.output}"
        time.sleep(0.05)


class RepairReport(NamedTuple):
    """The repairs that status reports for the currently running processes."""

    rebuilt_shards: float = 0.0
    damaged_shards: float = 0.0
    repaired: frozenset[tuple[str, str]] = frozenset()
    """Pairs of a drive's path and the repair reported for that drive."""


def repairs_in(status: dict[str, Any]) -> RepairReport:
    duties, drives = status["duties"], status["drives"]
    return RepairReport(
        duties["repair"]["rebuilt_shards"],
        duties["scrub"]["damaged"],
        frozenset((drive["path"], drive["mended"]) for drive in drives if drive["mended"]),
    )


class HaltedBody(io.BytesIO):
    """An upload body that calls `strike` once, after half of the body has been sent."""

    def __init__(self, data: bytes, strike: Callable[[], None]) -> None:
        super().__init__(data)
        self.strike: Callable[[], None] | None = strike

    def read(self, size: int | None = -1, /) -> bytes:
        strike = self.strike
        if strike is not None and self.tell() > len(self.getbuffer()) // 2:
            self.strike = None
            strike()
        return super().read(size)


class KnownStore(StoreProcess):
    """A store that remembers root's credentials even if credentials.json is damaged."""

    known: tuple[str, str] = ("", "")

    @property
    def credentials(self) -> tuple[str, str]:
        with contextlib.suppress(OSError, ValueError):
            fields = json.loads((self.directory / "credentials.json").read_bytes())
            if has_valid_checksum(fields):
                self.known = fields["access_key"], fields["secret_key"]
        return self.known


class DamagedStore:
    """A six-drive store with real data. `_older` holds an earlier state of its directory, and
    `_pristine` holds the state just before any damage.
    """

    def __init__(self, folder: Path, *options: str) -> None:
        self.store = KnownStore(
            folder / "data",
            options,
            environment=FAST_SCRUB,
            constants=FAST_SWEEP,
        )
        self.directory = folder / "data"
        self._older = folder / "older"
        self._pristine = folder / "pristine"
        self.expected: dict[str, Any] = {}
        self._before = RepairReport()

    def make(self) -> None:
        """Fill the store and save the earlier states of its directory."""
        s3 = self.store.start().client()
        s3.create_bucket(Bucket="first")
        for number in range(5):
            s3.put_object(Bucket="first", Key=str(number), Body=b"%d" % number * 9000)
        self.store.kill()
        shutil.copytree(self.directory, self._older, ignore=lambda _, names: _sockets(names))
        self.use()
        self.await_healthy()
        assert self.store.stop() == 0
        shutil.copytree(self.directory, self._pristine)
        self.store.start()

    def use(self) -> None:
        """Start the store and write every kind of data that it can hold."""
        fill(self.store.start())
        self.expected = contents(self.store)

    def reset(self) -> None:
        """Restore the store to its undamaged state."""
        self.store.kill()
        shutil.rmtree(self.directory)
        shutil.copytree(self._pristine, self.directory)
        self.store.start()

    def strike(
        self, kind: Kind, when: str, choose: Callable[[list[str]], str | None]
    ) -> tuple[str, Outcome] | None:
        """Apply one damage to a file of this kind, and return its name and outcome.

        `choose` gets the names of the possible damages, of which there are none without such a
        file. If it returns None, so does this method.
        """
        match when:
            case "running":
                pass
            case "stopped":
                assert self.store.stop() == 0, self.store.output
            case _:
                self.store.kill()
        self.store.output = ""
        began = time.monotonic()
        if when == KILLED and kind.create is not None and kind not in files_of(self.directory):
            kind.create(self.directory)
        if when == RUNNING and kind.name == "metadata":
            _checkpoint(self.directory / "metadata" / "metadata.sqlite")
        paths = sorted(files_of(self.directory).get(kind, []), key=_rank_for_damage)
        found = damages(kind, paths[-1], self.directory, self._older) if paths else {}
        self._before = repairs_in(status_of(self.store)) if when == RUNNING else RepairReport()
        name = choose(list(found))
        if name is None:
            if when != RUNNING:
                self.store.start()
            return None
        original = paths[-1].read_bytes()
        struck_at = time.time()
        found[name](paths[-1])
        failure = ""
        try:
            was_reported = self._check_recovery(kind, when, paths[-1], original)
            must_report = (
                kind.reported if when == RUNNING else f"{kind.reported}|{kind.reported_at_start}"
            )
            if re.fullmatch(must_report, name) and not was_reported:
                # The damage may be in a part of an open upload, which `tolerances` does not see.
                # Damage to cached pages is found only by the check of all rows, once a minute.
                eventually(
                    lambda: self._is_reported(struck_at), 90, "status does not report the damage"
                )
        except (AssertionError, ClientError, BotoCoreError) as error:
            failure = str(error) or repr(error)
        message = self._first_message()
        if failure:
            self.reset()
        return name, Outcome(message, time.monotonic() - began, failure)

    def strike_upload(self, damage: str) -> None:
        """Upload an object and damage one of its unfinished shards halfway through. Client errors
        propagate.
        """

        def strike() -> None:
            eventually(lambda: any(path.stat().st_size for path in self._unfinished()), 20)
            path = next(path for path in self._unfinished() if path.stat().st_size)
            damages(kind_of("drive1/tmp/1"), path, self.directory, self._older)[damage](path)

        body = HaltedBody(bytes_of(damage, 9 * MIB), strike)
        s3 = self.store.client(request_checksum_calculation="when_required")
        bucket, key = "uploads", damage
        with contextlib.suppress(ClientError):
            s3.create_bucket(Bucket=bucket)
        s3.put_object(Bucket=bucket, Key=key, Body=body)
        assert body.strike is None, "less than half of the body was read"
        found = s3.get_object(Bucket=bucket, Key=key)["Body"].read()
        assert found == body.getvalue(), "the object has the wrong content"

    def _unfinished(self) -> list[Path]:
        return sorted(self.directory.glob("drive*/tmp/*"))

    def _check_recovery(self, kind: Kind, when: str, path: Path, original: bytes) -> bool:
        """Check that the store recovers from the damage, and raise AssertionError or a client error
        if it does not. Return whether status reported the damage before a restart.
        """
        was_reported = False
        if when != RUNNING:
            try:
                self.store.start()
            except AssertionError as refused:
                message = str(refused)
                # The error must name the file, which the operator then restores.
                named = kind.startup_error and re.search(kind.startup_error, message)
                if not named or "Traceback" in message:
                    raise
                self.store.kill()
                path.write_bytes(original)
                self.store.start()
        if when == RUNNING and kind.restarts:
            eventually(self._is_served, 30, "requests still fail")
        else:
            self.check_contents()
        if (
            kind.startup_error and not kind.restarts and not _holds(path, original)
        ):  # needs a manual restore
            self.store.stop()
            path.write_bytes(original)
            self.store.start()
        elif when == RUNNING and (kind.regions is fields_of or kind.reported_at_start):
            was_reported = self._is_reported(time.time())
            self.store.stop()  # the next start reads and rewrites the file
            self.store.start()
            self._before = RepairReport()
        if self.store.metrics()["ostraka_rebuild_unconfirmed"]:
            self.confirm()
        self.await_healthy()
        return was_reported

    def _is_reported(self, since_seconds: float) -> bool:
        """Return whether `ostraka admin status` reports damage that was found and repaired."""
        status = status_of(self.store)
        now, before = repairs_in(status), self._before
        former = status["duties"]["repair"].get("former_metadata", {})
        return bool(
            now.rebuilt_shards > before.rebuilt_shards
            or now.damaged_shards > before.damaged_shards
            or now.repaired - before.repaired
            or former.get("since_seconds", 0.0) >= since_seconds - 1
        )

    def _is_served(self) -> bool:
        """Return whether client requests succeed. Raises AssertionError for wrong contents."""
        try:
            self.check_contents()
        except ClientError, BotoCoreError:
            return False
        return True

    def _first_message(self) -> str:
        """Return the first line of the store's output that is not part of its startup banner."""
        self.store.read(0)
        lines = [line for line in self.store.output.splitlines() if not STARTUP_BANNER.match(line)]
        return lines[0] if lines else ""

    # -- checks -----------------------------------------------------------------------------------

    def check_contents(self) -> None:
        """Assert that clients read the expected contents."""
        wrong = differences(self.expected, contents(self.store))
        assert not wrong, f"wrong contents: {wrong[:3]}"

    def tolerances(self) -> dict[str, int]:
        """Read every shard and return how many drives each object version can lose."""
        s3 = self.store.client()
        found = {}
        for bucket in (each["Name"] for each in s3.list_buckets()["Buckets"]):
            for version in s3.list_object_versions(Bucket=bucket).get("Versions", []):
                name = (bucket, version["Key"], "--version-id", version["VersionId"])
                blobs = self.store.admin("object", "locate", *name)
                found["/".join(name)] = min(
                    (blob["tolerance"] for blob in blobs), default=TOLERANCE
                )
        return found

    def await_healthy(self, seconds: float = HEAL_SECONDS) -> None:
        """Wait until every drive is up, no repairs are pending and every object has full
        tolerance.
        """
        end = time.monotonic() + seconds
        while True:
            status = status_of(self.store)
            reason = f"{status['state']}, {status['repairs_pending']} to repair"
            if (status["state"], status["repairs_pending"]) == ("ok", 0):
                try:
                    low = {name: t for name, t in self.tolerances().items() if t < TOLERANCE}
                except (AssertionError, ClientError) as error:  # the metadata is being reopened
                    low = {str(error): 0}
                if not low:
                    check_health(self.store)
                    return
                reason = f"tolerance too low: {low}"
            assert time.monotonic() < end, f"not healthy: {reason}; {json.dumps(status)[:1500]}"
            time.sleep(0.3)

    def confirm(self) -> None:
        """Confirm a metadata rebuild, as an operator would."""
        result = CliRunner().invoke(admin, ["rebuild", "confirm", "--dir", str(self.directory)])
        assert result.exit_code == 0, result.output


def _rank_for_damage(path: Path) -> tuple[bool, int]:
    """Rank the files of one kind. All drives are alike, and the largest has the most to damage."""
    return path.suffix == ".seg" and bool(lasting_records(path)), path.stat().st_size


def _checkpoint(database: Path) -> None:
    """Move all pages from SQLite's log into the database file.

    A small store soon has every page of its records in the log. The file is then not read at all,
    and damage to it has no effect.
    """
    with contextlib.closing(sqlite3.connect(database)) as connection:
        eventually(
            lambda: not connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()[0], 60
        )


def _holds(path: Path, data: bytes) -> bool:
    return path.exists() and path.read_bytes() == data


def _sockets(names: list[str]) -> list[str]:
    return [name for name in names if name.endswith((".sock", ".door"))]
