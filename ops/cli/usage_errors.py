"""Turns typer's usage errors into one-line messages that suggest a correction."""

import difflib
import os
from collections.abc import Sequence
from typing import Any, Final

import typer

UsageError: Final[type[Exception]] = next(
    kind for kind in typer.BadParameter.__mro__ if kind.__name__ == "UsageError"
)
"""The exception for a command line that cannot be parsed. Typer has no public name for it."""

_KINDS: Final = {"integer": "a whole number", "number": "a number", "float": "a number"}


def format_usage_error(error: Any, suggestions: dict[str, str]) -> str:
    """Return a one-line message for a UsageError. `suggestions` maps names to full commands."""
    context = error.ctx
    path = context.command_path if context else "ostraka"
    more = f"see `{path} --help`"
    commands = list(getattr(getattr(context, "command", None), "commands", ()))
    if hasattr(error, "possibilities"):
        near = difflib.get_close_matches(error.option_name, error.possibilities or (), n=1)
        if commands:
            more = f"options go after the command; {more}"
        return f"{path} has no option {error.option_name}{_suggestion(near, more)}"
    if hasattr(error, "param_type"):  # a required parameter is missing
        names = error.param.get_error_hint().strip("'[]") if error.param else "more"
        return f"{path} needs {names}: {more}"
    if hasattr(error, "param") and error.param is not None:
        name = (error.param.opts or ["a word"])[0]
        name = name if name.startswith("-") else error.param.metavar or name.upper()
        return f"{name}: {_simplify_message(error.message)} ({more})"
    if commands and error.message.startswith("No such command"):
        typed = error.message.split("'")[1] if "'" in error.message else ""
        if typed in suggestions:
            return f"{path} has no command {typed!r}: did you mean `{suggestions[typed]}`?"
        near = difflib.get_close_matches(typed, commands, n=1)
        return f"{path} has no command {typed!r}{_suggestion(near, more)}"
    if error.message.startswith("Got unexpected extra"):
        extra = error.message.rpartition("(")[2].rstrip(")")
        if path.endswith((" up", " serve", " node")) and any(map(os.path.isdir, extra.split())):
            return f"{path} takes drives as --drive {' --drive '.join(extra.split())}"
        if path.endswith(" up"):  # do not echo the argument: it may be a secret token
            return f"{path} takes a token as --join, and drives as --drive: {more}"
        return (
            f"{path} got the unexpected argument {extra!r}. Quote names that contain spaces; {more}"
        )
    return f"{_simplify_message(error.message)} ({more})"


def _suggestion(near: Sequence[str], more: str) -> str:
    return f": did you mean {near[0]}?" if near else f": {more}"


def _simplify_message(message: str) -> str:
    message = " ".join(message.split()).rstrip(".")
    for kind, description in _KINDS.items():
        if f"a valid {kind}" in message:
            return f"must be {description}"
    return message
