"""Generates operator mistakes with DIR and the drives of `serve`, and checks how the store reacts.

In each case the store either serves correctly, or fails to start without changing anything and
prints advice, which the test then follows literally. The checks use only the snapshot that each
directory came from and the writes acknowledged in that snapshot.
"""

import os
import random
import re
import shlex
import shutil
import time
from collections import Counter
from dataclasses import dataclass

from tests.functional.store_states import (
    BUCKET,
    DIR,
    DRIVES,
    PARTS,
    State,
    change,
    copy_part,
    drive_options,
    fingerprint,
    paused,
    read_objects,
)
from tests.support import warm_start
from tests.support.health_oracle import check_health
from tests.support.sampling import sample_cases
from tests.support.store_process import CLEAN_ENVIRONMENT, StoreProcess
from tests.support.waiting import eventually

DATA_SHARDS = 4
SOURCES = ("old", "hot", "idle clone", "hot clone", "ahead")
FAST_SWEEP = {
    "ops.keeper.gc.sweep.FIRST_PASS_DELAY_SECONDS": 0.0,
    "ops.keeper.gc.sweep.EVERY_SECONDS": 0.2,
    "ops.keeper.gc.sweep.GRACE_SECONDS": 0.0,
    "ops.keeper.gc.garbage.GRACE_SECONDS": 0.0,
}
FAILED_STARTS_MAX = 4


@dataclass(frozen=True)
class Mistake:
    """An operator mistake. `kind` names the method of the runner that applies it."""

    kind: str
    parts: tuple[str, ...] = ()
    source: str = ""


@dataclass(frozen=True)
class Case:
    """A test case. `condition` is "stopped", "killed" or "running". `choice` selects one of the
    commands that a startup error offers.
    """

    condition: str
    mistakes: tuple[Mistake, ...]
    choice: int = 0
    unnoticed_seconds: float = 0.0
    """How long the store keeps running after the mistakes. It checks its drives every second."""


def select_seeds(total, sample):
    """Return MISTAKES_COUNT seeds from MISTAKES_SEED on, or by default a sample of `total` seeds."""
    first = int(os.environ.get("MISTAKES_SEED", "0"))
    count = int(os.environ.get("MISTAKES_COUNT", "0"))
    return range(first, first + count) or sample_cases(range(first, first + total), sample)


def generate(seed):
    rng = random.Random(seed)
    condition = rng.choice(("stopped", "stopped", "killed", "killed", "running"))
    weights = {"restore": 12, "swap": 2, "move": 2, "duplicate": 2, "lose_metadata": 1}
    if condition == "running":
        weights["start_copy"] = 4
    kinds = rng.choices(list(weights), list(weights.values()), k=rng.choice((1, 1, 2, 2, 3)))
    # The second process must meet the running store before other mistakes take its drives away.
    kinds.sort(key=lambda kind: kind != "start_copy")
    mistakes = tuple(_mistake(kind, rng) for kind in kinds)
    return Case(condition, mistakes, rng.randrange(6), rng.choice((0.0, 3.0)))


def _mistake(kind, chance):
    def some(parts, at_least):
        return tuple(chance.sample(parts, chance.randint(at_least, len(parts))))

    if kind == "restore":
        parts = chance.choice((some(PARTS, 1), some(PARTS, 1), some(PARTS, 1)[:2], DRIVES))
        return Mistake(kind, parts, chance.choice(SOURCES))
    if kind == "duplicate":
        return Mistake(kind, tuple(chance.sample(DRIVES, chance.choice((1, 2)))))
    if kind == "start_copy":
        return Mistake(kind, source=chance.choice(("stopped", *SOURCES)))
    return Mistake(kind, {"swap": some(DRIVES, 2), "move": some(PARTS, 1)}.get(kind, ()))


def run_case(states, case):
    """Run one case and return the recovery steps that it required."""
    runner = CaseRunner(states, case)
    try:
        runner.run()
    except AssertionError as error:
        raise AssertionError(f"{case}\n{runner.sources}\n{error}\n{runner.store.output}") from error
    finally:
        runner.store.kill()
    return runner.steps


class CaseRunner:
    """Runs one case. `paths` holds each directory's location, and `sources` the snapshot it came
    from.
    """

    def __init__(self, states, case):
        self.states, self.case = states, case
        base = states.by_name["killed" if case.condition == "killed" else "stopped"]
        states.restore(base)
        self.paths = {part: states.live / part for part in PARTS}
        self.sources = dict.fromkeys(PARTS, base)
        self.copies = []
        self.chosen = None
        self.steps = []
        self.store = self._new_store()
        self._spares = (states.live / f"spare{number}" for number in range(100))

    def _new_store(self):
        drives = dict.fromkeys([*(self.paths[part] for part in DRIVES), *self.copies])
        return StoreProcess(self.paths[DIR], drive_options(drives), constants=FAST_SWEEP)

    # -- mistakes -------------------------------------------------------------------------------

    def restore(self, mistake):
        state = self.states.by_name[mistake.source]
        for part in mistake.parts:
            self._replace(self.paths[part], state.path / part)
            self.sources[part] = state
            if self.paths[part] in self.copies:
                self.copies.remove(self.paths[part])

    def swap(self, mistake):
        """Each of the drives takes the mount point of the next one."""
        places = [self.paths[part] for part in mistake.parts]
        parked = [place.rename(next(self._spares)) for place in places]
        for part, folder, place in zip(mistake.parts, parked, places[1:] + places[:1], strict=True):
            self._relocate(part, folder, place)

    def move(self, mistake):
        for part in mistake.parts:
            self._relocate(part, self.paths[part], next(self._spares))

    def duplicate(self, mistake):
        """A copy of a drive takes the place of another drive, or is given as one more."""
        original, *overwritten = mistake.parts
        target = self.paths[overwritten[0]] if overwritten else next(self._spares)
        if self.sources[original] is not None:
            self._replace(target, self.paths[original])
            self.copies.append(target)
            self.sources |= dict.fromkeys(overwritten)

    def lose_metadata(self, _):
        if self.sources[DIR] is not None:
            (self.paths[DIR] / "metadata").rename(next(self._spares))
            self.sources[DIR] = None

    def start_copy(self, mistake):
        """A copy of DIR is started on the drives of the running store."""
        folder = next(self._spares)
        copy_part(self.states.by_name[mistake.source].path / DIR, folder)
        before = fingerprint(self.states.live)
        second = StoreProcess(folder, self.store.options)
        try:
            assert not _try_start(second), "a second store runs on the same drives"
        finally:
            second.kill()
        assert "is in use by another ostraka process: stop that process" in second.output
        assert fingerprint(self.states.live) == before
        self.steps.append("second start refused")

    def _replace(self, place, source):
        fresh = next(self._spares)
        copy_part(source, fresh)
        if place.exists():
            place.rename(next(self._spares))
        fresh.rename(place)

    def _relocate(self, part, folder, place):
        folder.rename(place)
        if self.sources[part] is None and part != DIR and self.paths[part] in self.copies:
            self.copies[self.copies.index(self.paths[part])] = place
        self.paths[part] = place

    # -- running a case ---------------------------------------------------------------------------

    def run(self):
        if self.case.condition == "running":
            self._apply_while_running()
        else:
            self._apply_mistakes()
        before = self._start_following_advice()
        seen = self._read_all()
        expected = self._check_first_start(seen, before)
        if confirm := re.search(r"`(ostraka admin rebuild confirm [^`]+)`", self.store.output):
            self._run_command(confirm[1])
        self._check(seen, expected)
        await_sweeps(self.store, 60)
        written = random.Random(0).randbytes(40_000)
        self.store.client().put_object(Bucket=BUCKET, Key="afterwards", Body=written)
        self.store.kill() if self.case.choice % 2 else self.store.stop()
        assert _try_start(self.store), "the restart is refused"
        later = self._read_all()
        assert later.pop("afterwards") == written
        assert later.keys() == seen.keys(), f"the listing changed: {later.keys() ^ seen.keys()}"
        lost = [key for key, body in seen.items() if body not in (None, later[key])]
        assert not lost, f"the sweep or the restart cost these objects: {lost}"
        check_health(self.store)

    def _apply_mistakes(self):
        for mistake in self.case.mistakes:
            getattr(self, mistake.kind)(mistake)

    def _apply_while_running(self):
        """Apply the mistakes to a running store, which may then fail requests but must not return
        wrong data.
        """
        base = self.sources[DIR]
        self.store.constants = {}
        objects = change(self.store.start(), base.objects, "running")
        self.sources = dict.fromkeys(PARTS, State("running", self.states.live, objects, base))
        impatient = self.store.client(read_timeout=1)
        with paused(self.store):
            self._apply_mistakes()
        if all(mistake.kind == "start_copy" for mistake in self.case.mistakes):
            assert self._read_all() == objects
            assert {drive["state"] for drive in self.store.admin("status")["drives"]} == {"up"}
        else:
            time.sleep(self.case.unnoticed_seconds)
            allowed = [objects, *(state.objects for state in self._states())]
            for key, body in read_objects(impatient, objects).items():
                assert body is None or any(body == one.get(key) for one in allowed), key
        self.store.kill() if self.case.choice % 2 else self.store.stop()

    def _start_following_advice(self):
        """Start the store. Returns the checksums of all files from just before the start that succeeded."""
        for _ in range(FAILED_STARTS_MAX):
            self.store = self._new_store()
            before = fingerprint(self.states.live)
            if _try_start(self.store):
                return before
            after = fingerprint(self.states.live)
            changed = {path for path, _ in before.items() ^ after.items()}
            message = self.store.output.strip().splitlines()[-1]
            if self.chosen is not None and "no complete, readable snapshot" in message:
                # Small snapshots are three copies, which may all be on the other drives. The store
                # opens the drives to find that out, but it must leave DIR's metadata alone.
                assert len(self._drives_at(self.sources[self.chosen])) < DATA_SHARDS, message
                metadata = str(self.paths[DIR] / "metadata")
                changed = {path for path in changed if path.startswith(metadata)}
            assert not changed, f"the refusal changed {sorted(changed)}"
            self._follow(message)
        raise AssertionError("the advice does not lead to a start")

    def _follow(self, message):
        if twins := re.search(
            r"(\S+) and (\S+) are two copies .* unmount or move the other", message
        ):
            copy = next(path for path in self.copies if str(path) in twins.groups())
            self.copies.remove(copy)
            shutil.rmtree(copy)
            copy.mkdir()
            self.steps.append("copy unmounted")
            return
        assert self._clear_winner() is None, "a quorum agrees, and the start is refused"
        commands = re.findall(r"`(ostraka admin [^`]+)`", message)
        assert commands, "the refusal names no way out"
        command = commands[self.case.choice % len(commands)]
        self._run_command(command)
        if " rebuild keep " in command:
            named = shlex.split(command)[-1]
            self.chosen = next(part for part in PARTS if str(self.paths[part]) == named)
            self.steps.append("kept DIR" if self.chosen == DIR else "kept a drive")
        else:
            self.steps.append(" ".join(command.split()[2:4]))

    def _run_command(self, command):
        result = warm_start.run(shlex.split(command)[1:], CLEAN_ENVIRONMENT, 60)
        assert result.returncode == 0, f"`{command}` fails: {result.stderr}"

    # -- checks -----------------------------------------------------------------------------------

    def _states(self):
        return {state for state in self.sources.values() if state is not None}

    def _drives_at(self, state):
        return [part for part in DRIVES if self.sources[part] is state]

    def _clear_winner(self):
        """Return the state that the store must serve without an operator's decision, if any."""
        own = self.sources[DIR]
        for state in self._states():
            ahead = [
                s
                for part in DRIVES
                if (s := self.sources[part]) and s is not state and s.follows(state)
            ]
            needed = len(DRIVES) - 1 if ahead else DATA_SHARDS
            if len(self._drives_at(state)) >= needed and (own is None or state.follows(own)):
                return state
        return None

    def _check_first_start(self, listed, before):
        """Return the state that must be served, or None if its metadata may be incomplete."""
        if self.chosen is not None:
            state = self.sources[self.chosen]
            is_whole = self.sources[DIR] is state or len(self._drives_at(state)) >= DATA_SHARDS
            assert "Nothing is deleted" in self.store.output
            # A newer drive of the chosen history proves that there were later writes. If it holds
            # only some of their log records, the store recovers them from shards.
            has_newer = any(one is not state and one.follows(state) for one in self._states())
            if has_newer and "is older than the log on the drives" in self.store.output:
                return None
            return state if is_whole else None
        if "drive out" in self.steps:
            return None
        served = [state for state in self._states() if state.objects == listed]
        assert served, f"the store serves no state that ever existed: {self._summary(listed)}"
        state = self._clear_winner() or max(served, key=lambda one: len(self._drives_at(one)))
        for part, source in self.sources.items():
            if source is None or any(one.follows(source) for one in served):
                continue
            assert part != DIR, "DIR was silently overruled"
            assert f"drive {self.paths[part]} stays offline" in self.store.output
            untouched = fingerprint(self.paths[part])
            assert untouched.items() <= before.items(), f"the outvoted drive {part} was changed"
            self.steps.append("drive outvoted")
        return state

    def _check(self, seen, state):
        """Every object whose shards are on enough drives is right, and no object is wrong."""
        states = self._states()
        drives = [source for part in DRIVES if (source := self.sources[part])]
        if state is None:
            common = set.intersection(*(set(one.objects.items()) for one in states))
            needed = dict(common) if len(drives) >= DATA_SHARDS else {}
            possible = {
                item for one in self.states.by_name.values() for item in one.objects.items()
            }
            possible |= {item for one in states for item in one.objects.items()}
        else:
            assert seen.keys() == state.objects.keys(), f"the listing is not that of {state}"
            possible = set(state.objects.items())
            holders = Counter(item for drive in drives for item in drive.objects.items())
            needed = {key: body for key, body in possible if holders[key, body] >= DATA_SHARDS}
        lost = [key for key, body in needed.items() if seen.get(key) != body]
        assert not lost, f"these objects are not as acknowledged: {lost}"
        wrong = [key for key, body in seen.items() if body and (key, body) not in possible]
        assert not wrong, f"these objects have the wrong content: {wrong}"

    def _summary(self, seen):
        return {
            key: body and [s for s in self._states() if s.objects.get(key) == body]
            for key, body in seen.items()
        }

    def _read_all(self):
        s3 = self.store.client()
        listed = s3.list_objects_v2(Bucket=BUCKET).get("Contents", [])
        return read_objects(s3, [entry["Key"] for entry in listed])


def await_sweeps(store, seconds):
    """Wait for two sweeps: the first quarantines orphans, and the second deletes them."""

    def passes():
        return store.admin("status")["duties"].get("sweep", {}).get("passes", 0)

    goal = passes() + 2
    eventually(lambda: passes() >= goal, seconds, "the sweep does not run")


def _try_start(store):
    """Return whether the store started. Otherwise it must have exited cleanly with status 1."""
    try:
        store.start()
    except AssertionError:
        assert store.process.poll() == 1, store.output
        assert "Traceback" not in store.output
        store.kill()
        return False
    return True
