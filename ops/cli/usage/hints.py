"""Explains in one line why a command line was rejected, and what was probably meant.

Typer's own messages repeat the rejected words. A misplaced word may be a secret, so these messages
repeat only a word that is too short to be one, or that looks like the name of an option.
"""

import re
from collections.abc import Iterable, Sequence
from difflib import get_close_matches
from typing import Any, Final

from ops.cli.usage.invocation import Invocation, parse_invocation
from ops.cli.usage.tree import Command, parameter_name
from ops.config.environment import ROOT_ACCESS_KEY, ROOT_SECRET_KEY
from ops.config.quantities import SECRET_LENGTH_MIN

_SIMILARITY_MIN: Final = 0.7
"""The minimum similarity of a suggestion. Typer's 0.6 would suggest `create` for `rotate`."""
_SUGGESTIONS_MAX: Final = 3
_COMMANDS_LISTED_MAX: Final = 9
_OPTION_NAME: Final = re.compile(r"--[A-Za-z_-]{1,32}|-[A-Za-z]")
_ADVICE: Final = {
    "ostraka": {
        "join": "did you mean `ostraka up --join TOKEN`?",
        "start stop": "`ostraka serve DIR` starts a store, and Ctrl-C or SIGTERM stops it",
        "status": "did you mean `ostraka admin status`?",
        "mb rb ls cp rm": "use the web console or any S3 client, such as `aws s3 mb s3://BUCKET`",
    },
    "ostraka admin": {
        "heal repair": "repair is automatic, and `ostraka admin status` shows its progress",
    },
    "ostraka serve": {
        "--address --console-address": "`ostraka server` takes the options of `minio server`",
        "--access-key --secret-key": f"set {ROOT_ACCESS_KEY} and {ROOT_SECRET_KEY}",
    },
    "ostraka admin scheme set": {
        "--dir --url": "it works on a cluster, which is chosen with --etcd. On one machine, restart"
        " `ostraka serve` with --scheme K+M",
    },
}
"""Hints for unknown subcommands and options, by command. A key lists space-separated words."""


def explain_usage_error(root: Command, argv: Sequence[str], error: Any) -> str:
    """Return the message for one of typer's usage errors. `root` must be the whole tree."""
    call = parse_invocation(root, argv)
    command = call.command
    if command.children and call.rest and not call.rest[0].startswith("-"):
        return _unknown_command_hint(root, command, call.rest[0])
    if name := getattr(error, "option_name", ""):
        # The parser reads `-json` as the short option `-j`.
        for word in (each.partition("=")[0] for each in call.rest):
            if word[:2] == name and (word == "-help" or command.find_option(f"-{word}")):
                return f"{command.name} has no option {word}: did you mean -{word}?"
        return _misused_option_hint(root, command, name)
    if getattr(error, "param", None) is not None:
        name = parameter_name(error.param)
        if hasattr(error, "param_type"):
            return f"{command.name} needs {name}: the form is `{command.synopsis}`"
        return _invalid_value_hint(call, name, error.message)
    if command.children:
        return f"{command.name} needs a command: {_see_help(command)}"
    if error.message.startswith("Got unexpected extra argument"):
        return _extra_arguments_hint(command)
    return f"the command line is invalid: {_see_help(command)}"


def _unknown_command_hint(root: Command, group: Command, word: str) -> str:
    namesakes = [f"`{other.name}`" for other in root.walk() if other.path[-1] == word]
    is_short_list = len(group.children) <= _COMMANDS_LISTED_MAX
    advice = (
        _advice_for(group, word)
        or _did_you_mean(_closest_name(word, group.children))
        or (f"use {_join_with_or(group.children)}" if is_short_list else _did_you_mean(namesakes))
    )
    problem = f"command {word!r}" if len(word) < SECRET_LENGTH_MIN else "such command"
    return f"{group.name} has no {problem}: {advice or _see_help(group)}"


def _misused_option_hint(root: Command, command: Command, name: str) -> str:
    if (option := command.find_option(name)) is not None:
        if option.metavar:
            return f"{name} needs a value: {option.label}"
        return f"{name} takes no value: give it alone, or leave it out"
    # The options of a group's commands may stand before the command's name.
    names = {option.name for each in command.walk() for option in each.options}
    if name in names:
        return f"{command.name} needs a command: {_see_help(command)}"
    advice = (
        _advice_for(command, name)
        or _stored_setting_hint(root, command, name)
        or _did_you_mean(_closest_name(name, names))
    )
    problem = f"option {name}" if _OPTION_NAME.fullmatch(name) else "such option"
    return f"{command.name} has no {problem}: {advice or _see_help(command)}"


def _stored_setting_hint(root: Command, command: Command, name: str) -> str:
    """Return advice if a command that starts a store was given one of the stored settings."""
    settings = root.children["admin"].children["settings"].children
    option = settings["set"].find_option(name)
    starts_store = command.path[-1] in ("serve", "server", "up", "gateway", "keeper")
    if not starts_store or option is None or settings["show"].find_option(name):
        return ""
    return f"once the store runs, use `{settings['set'].name} {option.label}`"


def _invalid_value_hint(call: Invocation, name: str, message: str) -> str:
    command = call.command
    parameter = next(p for p in (*command.options, *command.arguments) if p.name == name)
    if parameter.variable and name not in (word.partition("=")[0] for word in call.rest):
        name = parameter.variable
    if parameter.choices:
        return f"{name}: must be {_join_with_or(parameter.choices)}"
    if "a valid integer" in message:
        return f"{name}: must be a whole number; {_see_help(command)}"
    message = " ".join(message.split()).removeprefix("Value error, ").rstrip(".")
    return f"{name}: {message.replace('Input should be', 'must be')}"


def _extra_arguments_hint(command: Command) -> str:
    wanted = " ".join(argument.label for argument in command.arguments)
    problem = f"{command.name} takes {f'only {wanted}' if wanted else 'no arguments'}"
    if (drive := command.find_option("--drive")) is not None and drive.is_repeatable:
        return f"{problem}: give each drive as {drive.label}, and {_see_help(command)}"
    return f"{problem}: quote values that contain spaces, and {_see_help(command)}"


def _advice_for(command: Command, word: str) -> str:
    advice = _ADVICE.get(command.name, {})
    return next((text for words, text in advice.items() if word in words.split()), "")


def _closest_name(word: str, names: Iterable[str]) -> list[str]:
    """Return the name that resembles a word most, if any does. Leading dashes do not count."""
    by_stem = {name.lstrip("-"): name for name in names}
    stems = get_close_matches(word.lstrip("-").lower(), by_stem, 1, _SIMILARITY_MIN)
    return [by_stem[stem] for stem in stems]


def _did_you_mean(names: Sequence[str]) -> str:
    return f"did you mean {_join_with_or(names)}?" if 0 < len(names) <= _SUGGESTIONS_MAX else ""


def _join_with_or(names: Iterable[str]) -> str:
    *others, last = names
    return f"{', '.join(others)} or {last}" if others else last


def _see_help(command: Command) -> str:
    return f"see `{command.name} --help`"
