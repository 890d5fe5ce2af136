"""Converts the simplest values on a command line without typer.

Typer imports pydantic for any conversion, even of a default, which takes a tenth of a store's
start. It still converts all other values, and reports all errors. Typer has no public way to avoid
the import: a custom `parser` runs inside pydantic too, and the parameter classes cannot be chosen.
"""

import functools
import re
from collections.abc import Callable
from enum import Enum
from typing import Any, Final

_INTEGER: Final = re.compile(r"[0-9]{1,9}")
_NOT_CONVERTED: Final = object()
_CONSTRAINTS: Final = ("parser", "min", "max", "gt", "lt", "min_length", "max_length", "pattern")


def convert_simple_values(command: Any) -> None:
    """Make a command and its subcommands parse simple values without typer's slow conversion."""
    command.add_help_option = False  # `main.run` prints the help; this option needs pydantic
    for parameter in command.params:
        if parameter.callback is None:
            parameter.process_value = functools.partial(
                _process_value, parameter, parameter.process_value
            )
    for child in getattr(command, "commands", {}).values():
        convert_simple_values(child)


def _process_value(
    parameter: Any, with_typer: Callable[[Any, Any], Any], context: Any, value: Any
) -> Any:
    converted = _convert_parameter_value(parameter, value)
    return with_typer(context, value) if converted is _NOT_CONVERTED else converted


def _convert_parameter_value(parameter: Any, value: object) -> object:
    kind, info = parameter.type_descriptor.annotation, parameter.type_descriptor.parameter_info
    if value is None and not parameter.required:
        return None
    if any(getattr(info, name) is not None for name in _CONSTRAINTS):
        return _NOT_CONVERTED
    if kind is int and type(value) in (int, str) and _INTEGER.fullmatch(str(value)):
        return int(str(value))
    if (kind is str and _is_text(value)) or (isinstance(value, Enum) and type(value) is kind):
        return value
    if kind == list[str] and isinstance(value, list | tuple) and value:
        return list(value) if all(map(_is_text, value)) else _NOT_CONVERTED
    return _NOT_CONVERTED


def _is_text(value: object) -> bool:
    return type(value) is str and value.isprintable()
