"""Says in the reader's language what the store says of drives: warnings, refusals, what was mended. Pure."""

import re
from typing import Final

from ops.text.language import say

_SAID: Final = tuple(
    (re.compile(pattern, re.IGNORECASE | re.DOTALL), key)
    for pattern, key in (
        # what was mended
        ("its index was damaged, .* being made anew", "index_now"),
        ("its index was damaged, .* made anew", "index"),
        ("its identity file was damaged .* anew", "identity"),
        ("the header of a segment was damaged, .* anew", "segment"),
        # why one is away
        ("its node is away", "node_away"),
        ("the folder is not there, or empty though it was not", "folder_gone"),
        ("the folder is gone: .*", "folder_gone"),
        ("the folder was replaced by another", "folder_replaced"),
        # what a change would mean
        ("no redundancy: .*", "no_redundancy"),
        (r"storage class (?P<name>\S+): (?P<left>\d+) drives .* scheme (?P<scheme>\S+): .*", "few"),
        (r"without one more drive (?P<left>\d+) drives .* scheme (?P<scheme>\S+): .*", "one_less"),
        (r"without (?P<name>.+) (?P<left>\d+) drives .* scheme (?P<scheme>\S+): .*", "less"),
        (r"one failure domain holds up to (?P<worst>\d+) of (?P<width>\d+) .*", "one_domain"),
        (r"drive \S+ is registered, its node only does not answer: .*", "silent"),
        (
            r"(?P<lost>\d+) drives are away or given up, and scheme (?P<scheme>\S+) tolerates (?P<most>\d+): .*",
            "too_many",
        ),
        (r"(?P<left>\d+) drives are left, fewer than .* scheme (?P<scheme>\S+): .*", "left"),
        # why it is refused
        (r"drive (?P<path>.+) is not a folder: .*", "no_folder"),
        (r"(?P<path>/.+) is no folder: .*", "no_folder"),
        (r"drive (?P<path>.+) is not mounted: .*", "not_mounted"),
        (r"nothing is mounted at (?P<path>.+): .*", "nothing_mounted"),
        (r"drive (?P<path>.+) belongs to another store: .*", "of_another"),
        (r"(?P<path>/.+) was a drive of this store, .*", "old_files"),
        (r"(?:drive )?(?P<path>/.+) is not empty: .*", "not_empty"),
        (r"(?P<path>/.+) does not belong to the store's user: .*", "not_owned"),
        (r"drive (?P<path>/.+) cannot be written to: .*", "not_owned"),
        (r"(?:the )?drive (?P<path>.+) is in use already", "in_use"),
        (r"the drive (?P<path>.+) is there, and in use", "in_use"),
        ("name the folder where the new drive is mounted, .*", "name_folder"),
        (
            r"(?P<left>\d+) drives would be left, fewer than the (?P<width>\d+) of scheme (?P<scheme>\S+): .*",
            "too_few",
        ),
        ("shards are still being moved after the last change: wait for it to end", "moving"),
        (
            r"shards are still being moved .* drives that are away: (?P<names>[^;]+); .*",
            "moving_waits",
        ),
        (r"drive .+ is in use: drain it first", "empty_first"),
        (r"drive .+ is there: drain it instead", "is_there"),
        (r"drive \S+ (?:does not know yet what it holds: .*|cannot be asked .*)", "unsure"),
        (r"drive \S+ still holds (?P<shards>\d+) shards: .*", "holds"),
        ("the last changes of the metadata are still being copied .*", "copying"),
    )
)
"""The store's words, and the key of the text."""
_TIMES: Final = re.compile(r"(.*) \((\d+) times\)", re.DOTALL)


def translated(told: str) -> str:
    """The store's own words are English, and stay where there are no others."""
    for words, key in _SAID:
        if found := words.fullmatch(told.removesuffix(".")):
            return say(f"drives_said.{key}", **found.groupdict())
    return told


def mended_text(told: str) -> str:
    """Of what was mended on a drive, each once."""
    each = [found[1] if (found := _TIMES.fullmatch(one)) else one for one in told.split("; ")]
    return " ".join(translated(one) for one in each)
