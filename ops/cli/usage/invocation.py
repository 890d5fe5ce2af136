"""Finds the subcommand in a command line, allowing for aliases and for options before its name."""

from collections.abc import Sequence
from itertools import takewhile
from typing import Final, NamedTuple

from ops.cli.usage.tree import Command

_HELP_OPTIONS: Final = ("-h", "--help")
_ALIASES: Final = {
    "add": ("create",),
    "info": ("show", "status"),
    "ls": ("list",),
    "rm": ("delete", "remove"),
}
"""Command aliases from MinIO's `mc`. An alias applies only in groups where it is unambiguous."""


class Invocation(NamedTuple):
    """The deepest command that a command line names, and the words that follow it."""

    command: Command
    rest: tuple[str, ...]
    wants_help: bool

    @property
    def argv(self) -> list[str]:
        """The command line with the commands' real names."""
        return [*self.command.path[1:], *self.rest]


def names_of_children(group: Command) -> dict[str, Command]:
    """Return a group's commands by their names and aliases."""
    children = dict(group.children)
    if not group.default_child:  # there, `info` may be the name of a bucket
        for alias, names in _ALIASES.items():
            found = [children[name] for name in names if name in group.children]
            if len(found) == 1:
                children.setdefault(alias, found[0])
    return children


def parse_invocation(root: Command, argv: Sequence[str]) -> Invocation:
    """Follow a command line through the tree.

    `help` and options may stand before any command's name. Such options are moved behind it.
    """
    command, rest = root, list(argv)
    early_options: list[str] = []
    wants_help = False
    while command.children and rest:
        if rest[0] == "help" and not wants_help and not (command.default_child and rest[1:]):
            wants_help = True
            del rest[0]
        elif child := names_of_children(command).get(rest[0]):
            command = child
            del rest[0]
        elif command.default_child and not rest[0].startswith("-"):
            command = command.children[command.default_child]
        elif length := _leading_option_words(command, rest):
            early_options += rest[:length]
            del rest[:length]
        else:
            break
    if not command.children:
        at = len(list(takewhile(lambda word: not word.startswith("-"), rest)))
        rest[at:at] = early_options
    elif rest:  # the word that is not a command stays first, for the hint
        rest += early_options
    wants_help |= _has_help_option(command, rest)
    if command.children and rest and not rest[0].startswith("-"):
        wants_help = False  # the command is unknown, and a hint is more useful
    return Invocation(command, tuple(rest), wants_help)


def _leading_option_words(group: Command, words: Sequence[str]) -> int:
    """Count the leading words that form an option of a command in `group`, with its value.

    Return 0 if there is no such option, or if no word remains to name the command.
    """
    name, equals, _ = words[0].partition("=")
    found = [option for command in group.walk() if (option := command.find_option(name))]
    if not found or group.find_option(name):
        return 0
    length = 2 if found[0].metavar and not equals else 1
    return length if length < len(words) else 0


def _has_help_option(command: Command, words: Sequence[str]) -> bool:
    """Return whether `-h` or `--help` is given, other than as a value or after `--`."""
    rest = iter(words)
    for word in rest:
        if word == "--":
            break
        if word.partition("=")[0] in _HELP_OPTIONS:
            return True
        if (option := command.find_option(word)) is not None and option.metavar:
            next(rest, None)
    return False
