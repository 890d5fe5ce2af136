"""Describes the commands and their options. It hides typer's command objects from the help."""

from collections.abc import Iterator, Mapping
from enum import Enum
from pathlib import Path
from typing import Any, NamedTuple


class Parameter(NamedTuple):
    """An option or an argument. `name` is `--port` for an option, and `DIR` for an argument."""

    name: str
    metavar: str
    """The placeholder of the value, such as SIZE. It is empty for an option without a value."""
    description: str
    default: object = None
    is_required: bool = False
    is_repeatable: bool = False
    variable: str = ""
    choices: tuple[str, ...] = ()
    other_names: tuple[str, ...] = ()

    @property
    def label(self) -> str:
        """The parameter as it is typed, such as `--port PORT` or `DRIVE...`."""
        if self.name.startswith("-"):
            return f"{self.name} {self.metavar}".strip()
        return f"{self.name.removesuffix('...')}..." if self.is_repeatable else self.name


class Command(NamedTuple):
    """A command, or a group of commands if it has children. `path` starts with `ostraka`."""

    path: tuple[str, ...]
    description: str
    arguments: tuple[Parameter, ...]
    options: tuple[Parameter, ...]
    children: Mapping[str, Command]
    default_child: str = ""
    """The child that runs if the next word is not the name of a child."""

    @property
    def name(self) -> str:
        """The full name, such as `ostraka admin user list`."""
        return " ".join(self.path)

    @property
    def paragraphs(self) -> list[str]:
        """The paragraphs of the description, each on one line."""
        return [" ".join(paragraph.split()) for paragraph in self.description.split("\n\n")]

    @property
    def summary(self) -> str:
        """The first sentence of the description, without its period."""
        return self.paragraphs[0].partition(". ")[0].removesuffix(".")

    @property
    def synopsis(self) -> str:
        """The name with the arguments and the required options."""
        if self.children:
            return f"{self.name} COMMAND"
        arguments = (a.label if a.is_required else f"[{a.label}]" for a in self.arguments)
        return " ".join((self.name, *arguments, *(o.label for o in self.options if o.is_required)))

    def find_option(self, name: str) -> Parameter | None:
        return next((o for o in self.options if name in (o.name, *o.other_names)), None)

    def walk(self) -> Iterator[Command]:
        """Yield this command and everything below it, in the order of registration."""
        yield self
        for child in self.children.values():
            yield from child.walk()


def describe_command(command: Any, path: tuple[str, ...] = ("ostraka",)) -> Command:
    """Convert a command that typer has built, with everything below it."""
    parameters = [_describe_parameter(parameter) for parameter in command.params]
    children = getattr(command, "commands", {})
    return Command(
        path,
        command.help or "",
        tuple(p for p in parameters if not p.name.startswith("-")),
        tuple(p for p in parameters if p.name.startswith("-")),
        {name: describe_command(child, (*path, name)) for name, child in children.items()},
        getattr(command, "default_command", ""),
    )


def parameter_name(parameter: Any) -> str:
    """Return the name under which one of typer's parameters appears in help and in errors."""
    if parameter.param_type_name == "option":
        return str(parameter.opts[0])
    return str(parameter.metavar or parameter.name.upper())


def _describe_parameter(parameter: Any) -> Parameter:
    name = parameter_name(parameter)
    kind = parameter.type_descriptor.annotation
    is_choice = isinstance(kind, type) and issubclass(kind, Enum)
    choices = tuple(str(member.value) for member in kind) if is_choice else ()
    is_option = name.startswith("-")
    if is_option and parameter.is_flag:
        metavar = ""
    else:
        metavar = parameter.metavar or "|".join(choices) or _default_metavar(name, kind)
    return Parameter(
        name,
        metavar,
        parameter.help or "",
        parameter.default,
        parameter.required,
        parameter.multiple or parameter.nargs == -1,
        parameter.envvar or "",
        choices,
        (*parameter.opts[1:], *parameter.secondary_opts) if is_option else (),
    )


def _default_metavar(name: str, kind: object) -> str:
    """Derive a placeholder from a parameter's type, or else from the last word of its name."""
    word = name.rpartition("-")[2].upper()
    if kind is Path and word != "DIR":
        return "FILE"
    if kind is int and word != "PORT":
        return "N"
    return "ADDRESS" if word == "BIND" else word
