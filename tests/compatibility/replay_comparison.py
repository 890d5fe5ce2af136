"""Compares the results and events that two releases produce for the same requests."""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

Event = dict[str, str]
"""The values of a message by their paths."""

_TIME = r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z"
_VARYING_FIELDS = {
    **dict.fromkeys(("eventTime", "Time"), _TIME),
    **dict.fromkeys(("sequencer", "x-amz-request-id", "RequestId"), "[0-9A-F]{16}"),
    **dict.fromkeys(("versionId", "x-amz-id-2", "HostId"), r"\S{8,}"),
}
"""The form of each value that differs between runs. A value of another form is compared."""


class Outcome(NamedTuple):
    result: str
    events: list[Event]


class KnownDifference(NamedTuple):
    """`pattern` is a regular expression for a whole line of `find_differences`."""

    releases: Sequence[str]
    pattern: str
    reason: str


def normalize_event(value: Any, path: str = "") -> Event:
    """Flatten a message, and replace its times and random IDs."""
    if value and isinstance(value, dict | list):
        event: Event = {}
        for name, inner in value.items() if isinstance(value, dict) else enumerate(value):
            event |= normalize_event(inner, f"{path}.{name}".lstrip("."))
        return event
    form = _VARYING_FIELDS.get(path.rpartition(".")[2])
    varies = form and isinstance(value, str) and re.fullmatch(form, value)
    return {path: "VARYING" if varies else repr(value)}


def _compare(old: Outcome, new: Outcome) -> Iterator[str]:
    if old.result != new.result:
        is_new_feature = old.result.startswith("501") and not new.result.startswith("5")
        if not is_new_feature:
            yield f"{old.result} -> {new.result}"
    elif len(old.events) != len(new.events):
        yield f"{len(old.events)} events -> {len(new.events)} events"
    else:
        # Events are delivered concurrently, so their order of arrival means nothing.
        ordered = (sorted(each.events, key=lambda e: sorted(e.items())) for each in (old, new))
        for before, after in zip(*ordered, strict=True):
            for path in sorted(before | after):
                if before.get(path) != after.get(path):
                    yield f"{path} {before.get(path, 'absent')} -> {after.get(path, 'absent')}"


def find_differences(old: Mapping[str, Outcome], new: Mapping[str, Outcome]) -> list[str]:
    """Return a line `CASE: OLD -> NEW` for each change, except from NotImplemented."""
    return [f"{name}: {change}" for name in old for change in _compare(old[name], new[name])]


def find_unexplained(
    differences: Sequence[str], known: Iterable[KnownDifference], release: str
) -> list[str]:
    """Return the differences that no entry explains, and the entries that explain nothing."""
    patterns = [re.compile(entry.pattern) for entry in known if release in entry.releases]
    breaks = [line for line in differences if not any(p.fullmatch(line) for p in patterns)]
    unused = [p.pattern for p in patterns if not any(map(p.fullmatch, differences))]
    return breaks + [f"nothing matches {pattern}" for pattern in unused]
