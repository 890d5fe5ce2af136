"""Translations of user-facing texts, loaded from one TOML file per language in languages/.

`say` looks up a text by its key in the current request's language.
"""

import re
import tomllib
from collections.abc import Mapping
from contextvars import ContextVar
from functools import cache
from pathlib import Path
from typing import Final

FOLDER: Final = Path(__file__).parent / "languages"
FIRST: Final = "en"
"""The language to use when a browser accepts none of the available ones."""
LANGUAGE_COOKIE: Final = "ostraka-language"
FOR_SCRIPTS: Final = "scripts."
"""Texts whose keys have this prefix are embedded in each page for its scripts."""
_PLACEHOLDER: Final = re.compile(r"\{(\w+)\}")
_spoken: ContextVar[str] = ContextVar("language", default=FIRST)

Text = str | list[str]
"""A single text, or a pair of singular and plural forms."""


@cache
def languages() -> dict[str, dict[str, Text]]:
    """Load the texts of all languages, by language code and dotted key (such as "login.title")."""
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
            assert isinstance(value, str | list), f"{prefix}{name} must be a string or a list"
            found.append((prefix + name, value))
    return found


def preferred(accepted: str) -> str:
    """Return the best available language for an Accept-Language header."""
    wanted = []
    for part in accepted.split(","):
        tag, _, weight = part.partition(";")
        found = re.fullmatch(r"\s*q=([01](?:\.\d{0,3})?)\s*", weight)
        wanted.append((float(found[1]) if found else 1.0, tag.strip().partition("-")[0].lower()))
    wanted.sort(key=lambda each: -each[0])
    return next((tag for weight, tag in wanted if weight and tag in languages()), FIRST)


def speak(chosen: str, accepted: str) -> None:
    """Set the current request's language to `chosen` if it is available, or else negotiate one."""
    _spoken.set(chosen if chosen in languages() else preferred(accepted))


def spoken() -> str:
    """Return the code of the current request's language."""
    return _spoken.get()


def has_text(key: str) -> bool:
    """Return whether the current language has a text for `key`."""
    return key in languages()[spoken()]


def say(key: str, **values: object) -> str:
    """Return the text for `key` in the current language, with each {placeholder} filled in.

    The value `count` selects the singular or plural form.
    """
    text = languages()[spoken()][key]
    if not isinstance(text, str):
        text = text[values["count"] != 1]
    return _PLACEHOLDER.sub(lambda match: _shown(values[match[1]]), text)


def _shown(value: object) -> str:
    return number_text(value) if isinstance(value, int) else str(value)


def number_text(number: float, form: str = ",") -> str:
    """Format a number with the current language's separators. `form` is a Python format spec."""
    texts = languages()[spoken()]
    signs = {",": texts["language.thousands"], ".": texts["language.decimal"]}
    return "".join(str(signs.get(sign, sign)) for sign in format(number, form))


def texts_for_scripts() -> dict[str, Text]:
    """Return the texts that the console's scripts need, in the current language."""
    texts = languages()[spoken()]
    return {key: text for key, text in texts.items() if key.startswith(FOR_SCRIPTS)}
