"""Damages one file of a store at a time and checks the result as a client and an operator."""

import contextlib
import io
import json
import re
import shutil
import time
from collections.abc import Callable, Collection
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

from botocore.exceptions import BotoCoreError, ClientError
from typer.testing import CliRunner

from ops.cli.admin.main import admin
from storage_node.formats.checked_fields import is_intact
from tests.functional.every_kind import MIB, bytes_of
from tests.functional.store_contents import contents, differences, fill
from tests.functional.stored_files import Kind, damages, fields_of, files_of, kind_of
from tests.support.health_oracle import check_health
from tests.support.store_process import StoreProcess
from tests.support.waiting import eventually

SOON = {
    "ops.keeper.gc.sweep.FIRST_AFTER_SECONDS": 0.5,
    "ops.keeper.gc.sweep.EVERY_SECONDS": 2.0,
    "ops.keeper.gc.sweep.GRACE_SECONDS": 0.5,
    "ops.keeper.gc.orphan_rules.RETENTION_HOURS": 0.0,
}
AT_ONCE = {"ops.keeper.repair.scrub_plan.REST_SECONDS_MAX": 0.0}
"""Constants that keep the scrub from throttling itself for clients."""
SCRUBBED = {"OSTRAKA_SCRUB_PASS_SECONDS": "2"}
GREETING = re.compile(r"ready |admin |no web console|use it with|  export |  aws s3|$")
WHOLE_SECONDS = 60.0
TOLERANCE = 2


RUNNING, STOPPED, KILLED = "running", "stopped", "killed"


@dataclass(frozen=True)
class Outcome:
    """The result of damaging one file. `failure` is empty if all checks passed."""

    told: str
    seconds: float
    failure: str = ""


def status_of(store: StoreProcess) -> dict[str, Any]:
    """Return the store's status, retrying while the metadata is being reopened."""
    end = time.monotonic() + 60
    while True:
        store.read(0)  # drain the output pipe, or the store would block on it
        done = store.run_admin("status", "--json")
        if done.exit_code == 0:
            told: dict[str, Any] = json.loads(done.stdout)
            return told
        assert time.monotonic() < end, f"no status: {done.output}"
        time.sleep(0.05)


class Told(NamedTuple):
    """The repairs that status reports for the currently running processes."""

    rebuilt_shards: float = 0.0
    damaged_shards: float = 0.0
    mended: frozenset[tuple[str, str]] = frozenset()
    """Pairs of a drive's path and the repair reported for that drive."""


def told_by(status: dict[str, Any]) -> Told:
    duties, drives = status["duties"], status["drives"]
    return Told(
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
            if is_intact(fields):
                self.known = fields["access_key"], fields["secret_key"]
        return self.known


class DamagedStore:
    """A six-drive store with real data. `_older` holds an earlier state of its directory, and
    `_pristine` holds the state just before any damage.
    """

    def __init__(self, folder: Path, *options: str) -> None:
        self.store = KnownStore(
            folder / "data", options, environment=SCRUBBED, constants=SOON | AT_ONCE
        )
        self.directory = folder / "data"
        self._older = folder / "older"
        self._pristine = folder / "pristine"
        self.expected: dict[str, Any] = {}
        self._before = Told()

    def make(self) -> None:
        """Fill the store and save the earlier states of its directory."""
        s3 = self.store.start().client()
        s3.create_bucket(Bucket="first")
        for number in range(5):
            s3.put_object(Bucket="first", Key=str(number), Body=b"%d" % number * 9000)
        self.store.kill()
        shutil.copytree(self.directory, self._older, ignore=lambda _, names: _sockets(names))
        self.use()
        self.wait_whole()
        assert self.store.stop() == 0
        shutil.copytree(self.directory, self._pristine)
        self.store.start()

    def use(self) -> None:
        """Start the store and write every kind of data that it can hold."""
        fill(self.store.start())
        self.expected = contents(self.store)

    def begin_again(self) -> None:
        """Restore the store to its undamaged state."""
        self.store.kill()
        shutil.rmtree(self.directory)
        shutil.copytree(self._pristine, self.directory)
        self.store.start()

    def struck(self, kind: Kind, when: str, done: Collection[str]) -> tuple[str, Outcome] | None:
        """Apply the next damage that is not in `done` to a file of this kind. Return its name and
        outcome, or None if no damage is left or there is no such file.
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
        if when == KILLED and kind.left is not None and kind not in files_of(self.directory):
            kind.left(self.directory)
        # All drives are alike, so pick the largest file, which has the most to damage.
        paths = sorted(files_of(self.directory).get(kind, []), key=lambda path: path.stat().st_size)
        found = damages(kind, paths[-1], self.directory, self._older) if paths else {}
        self._before = told_by(status_of(self.store)) if when == RUNNING else Told()
        name = next((name for name in found if name not in done), None)
        if name is None:
            if when != RUNNING:
                self.store.start()
            return None
        kept = paths[-1].read_bytes()
        struck_at = time.time()
        found[name](paths[-1])
        failure = ""
        try:
            was_shown = self._judge(kind, when, paths[-1], kept)
            must_tell = kind.told if when == RUNNING else f"{kind.told}|{kind.told_at_start}"
            if re.fullmatch(must_tell, name) and not was_shown:
                # The damage may be in a part of an open upload, which `tolerances` does not see.
                # Damage to cached pages is found only by the check of all rows, once a minute.
                eventually(
                    lambda: self._is_shown(struck_at), 90, "status does not report the damage"
                )
        except (AssertionError, ClientError, BotoCoreError) as error:
            failure = str(error) or repr(error)
        told = self._told()
        if failure:
            self.begin_again()
        return name, Outcome(told, time.monotonic() - began, failure)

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

    def _judge(self, kind: Kind, when: str, path: Path, kept: bytes) -> bool:
        """Check that the store recovers from the damage, and raise AssertionError or a client error
        if it does not. Return whether status reported the damage before a restart.
        """
        was_shown = False
        if when != RUNNING:
            try:
                self.store.start()
            except AssertionError as refused:
                words = str(refused)
                # The error must name the file, which the operator then restores.
                named = kind.refusal and re.search(kind.refusal, words)
                if not named or "Traceback" in words:
                    raise
                self.store.kill()
                path.write_bytes(kept)
                self.store.start()
        try:
            wrong = self.wrong()
        except (ClientError, BotoCoreError):
            if when != RUNNING or not kind.restarts:
                raise
            eventually(self._is_served, 30)
            wrong = self.wrong()
        assert not wrong, f"wrong contents: {wrong[:3]}"
        if kind.refusal and not kind.restarts and not _holds(path, kept):  # needs a manual restore
            self.store.stop()
            path.write_bytes(kept)
            self.store.start()
        elif when == RUNNING and (kind.regions is fields_of or kind.told_at_start):
            was_shown = self._is_shown(time.time())
            self.store.stop()  # the next start reads and rewrites the file
            self.store.start()
            self._before = Told()
        if self.store.metrics()["ostraka_rebuild_unconfirmed"]:
            self.confirm()
        self.wait_whole()
        return was_shown

    def _is_shown(self, since_seconds: float) -> bool:
        """Return whether `ostraka admin status` reports damage that was found and repaired."""
        status = status_of(self.store)
        now, before = told_by(status), self._before
        former = status["duties"]["repair"].get("former_metadata", {})
        return bool(
            now.rebuilt_shards > before.rebuilt_shards
            or now.damaged_shards > before.damaged_shards
            or now.mended - before.mended
            or former.get("since_seconds", 0.0) >= since_seconds - 1
        )

    def _is_served(self) -> bool:
        """Return whether client requests succeed again."""
        try:
            self.wrong()
        except (ClientError, BotoCoreError):
            return False
        return True

    def _told(self) -> str:
        """Return the first line of the store's output that is not part of its startup banner."""
        self.store.read(0)
        said = [line for line in self.store.output.splitlines() if not GREETING.match(line)]
        return said[0] if said else ""

    # -- checks -----------------------------------------------------------------------------------

    def wrong(self) -> list[str]:
        """Return the differences between the expected contents and what clients read."""
        return differences(self.expected, contents(self.store))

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

    def wait_whole(self, seconds: float = WHOLE_SECONDS) -> None:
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
        done = CliRunner().invoke(admin, ["rebuild", "confirm", "--dir", str(self.directory)])
        assert done.exit_code == 0, done.output


def _holds(path: Path, data: bytes) -> bool:
    return path.exists() and path.read_bytes() == data


def _sockets(names: list[str]) -> list[str]:
    return [name for name in names if name.endswith((".sock", ".door"))]
