"""The texts of the console, from a file for each language in languages/.

`say` finds a text by its key, in the language of the request that is being answered."""

import re
import tomllib
from collections.abc import Mapping
from contextvars import ContextVar
from functools import cache
from pathlib import Path
from typing import Final

FOLDER: Final = Path(__file__).parent / "languages"
FIRST: Final = "en"
"""For browsers that ask for none that there is."""
LANGUAGE_COOKIE: Final = "ostraka-language"
FOR_SCRIPTS: Final = "scripts."
"""Keys of texts that pages hand to their scripts begin with this."""
_PLACEHOLDER: Final = re.compile(r"\{(\w+)\}")
_spoken: ContextVar[str] = ContextVar("language", default=FIRST)

Text = str | list[str]
"""Two for what is counted: of one, and of any other number."""


@cache
def languages() -> dict[str, dict[str, Text]]:
    """The texts of each language by their keys: "save", or "login.title" for one in [login]."""
    return {
        path.stem: dict(_flat(tomllib.loads(path.read_text(encoding="utf-8")), ""))
        for path in sorted(FOLDER.glob("*.toml"))
    }


def _flat(table: Mapping[str, object], prefix: str) -> list[tuple[str, Text]]:
    found: list[tuple[str, Text]] = []
    for name, value in table.items():
        if isinstance(value, dict):
            found += _flat(value, f"{prefix}{name}.")
        else:
            assert isinstance(value, str | list), f"{prefix}{name} is no text"
            found.append((prefix + name, value))
    return found


def preferred(accepted: str) -> str:
    """The first language of ours that a browser names in Accept-Language."""
    wanted = []
    for part in accepted.split(","):
        tag, _, weight = part.partition(";")
        found = re.fullmatch(r"\s*q=([01](?:\.\d{0,3})?)\s*", weight)
        wanted.append((float(found[1]) if found else 1.0, tag.strip().partition("-")[0].lower()))
    wanted.sort(key=lambda each: -each[0])
    return next((tag for weight, tag in wanted if weight and tag in languages()), FIRST)


def speak(chosen: str, accepted: str) -> None:
    """Answer this request in the language that was chosen, or in one that the browser accepts."""
    _spoken.set(chosen if chosen in languages() else preferred(accepted))


def spoken() -> str:
    """The language of this request."""
    return _spoken.get()


def has_text(key: str) -> bool:
    """Whether there is such a text."""
    return key in languages()[spoken()]


def say(key: str, **values: object) -> str:
    """The text, with a value in place of each {name}. `count` decides between one and many."""
    text = languages()[spoken()][key]
    if not isinstance(text, str):
        text = text[values["count"] != 1]
    return _PLACEHOLDER.sub(lambda match: _shown(values[match[1]]), text)


def _shown(value: object) -> str:
    return number_text(value) if isinstance(value, int) else str(value)


def number_text(number: float, form: str = ",") -> str:
    """As the language writes it; `form` as Python's `format` knows it."""
    texts = languages()[spoken()]
    signs = {",": texts["language.thousands"], ".": texts["language.decimal"]}
    return "".join(str(signs.get(sign, sign)) for sign in format(number, form))


def texts_for_scripts() -> dict[str, Text]:
    """What a page hands to its scripts."""
    texts = languages()[spoken()]
    return {key: text for key, text in texts.items() if key.startswith(FOR_SCRIPTS)}
