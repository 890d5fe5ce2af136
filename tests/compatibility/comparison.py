"""Compares the public interfaces of two releases.

An interface has items of several kinds, such as options and routes. An item *offers* what programs
can rely on, such as a choice or a default. It *requires* what programs must supply or handle, such
as a field of a request or the type of a result. A release may add items and offers, and drop
requirements.
"""

from collections.abc import Iterable, Mapping
from fnmatch import fnmatchcase
from typing import TypedDict


class Item(TypedDict):
    offers: list[str]
    requirements: list[str]


Interface = dict[str, dict[str, Item]]
"""Items by kind and name."""


def find_breaks(old: Interface, new: Interface, harmless: Iterable[str] = ()) -> list[str]:
    """Describe each change that can break a program that was written for `old`.

    Descriptions that match a pattern in `harmless` are left out. `*` matches any text.
    """
    breaks = []
    for kind, items in old.items():
        for name, before in items.items():
            if (after := new.get(kind, {}).get(name)) is None:
                changes = ["is gone"]
            else:
                changes = [f"lost {each}" for each in {*before["offers"]} - {*after["offers"]}]
                changes += [
                    f"requires {each}"
                    for each in {*after["requirements"]} - {*before["requirements"]}
                ]
            breaks += [f"{kind}: {name} {change}" for change in changes]
    patterns = [pattern.replace("[", "[[]") for pattern in harmless]
    return sorted(each for each in breaks if not any(fnmatchcase(each, p) for p in patterns))


def assert_compatible(old: Interface, new: Interface, harmless: Iterable[str]) -> None:
    breaks = find_breaks(old, new, harmless)
    assert not breaks, "\n".join(breaks)


def assert_plausible(interface: Interface, counts_min: Mapping[str, int]) -> None:
    """Fail if an extractor has found so little that a comparison would prove nothing."""
    counts = {kind: len(items) for kind, items in interface.items()}
    print(counts)
    assert counts.keys() == counts_min.keys()
    assert {kind: count for kind, count in counts.items() if count < counts_min[kind]} == {}
