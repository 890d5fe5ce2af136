"""Lets commands share options, by declaring them as the fields of a dataclass."""

import functools
import inspect
from collections.abc import Callable
from dataclasses import MISSING, fields, is_dataclass
from typing import Any


def with_option_groups[T](command: Callable[..., T]) -> Callable[..., T]:
    """Decorate a typer command so that each dataclass parameter becomes one option per field.

    These options are listed after the command's own.
    """
    parameters = inspect.signature(command).parameters.values()
    groups: dict[str, Any] = {
        p.name: p.annotation for p in parameters if is_dataclass(p.annotation)
    }
    own = [p.replace(kind=p.KEYWORD_ONLY) for p in parameters if p.name not in groups]
    options = {
        name: [
            inspect.Parameter(
                field.name,
                inspect.Parameter.KEYWORD_ONLY,
                default=inspect.Parameter.empty if field.default is MISSING else field.default,
                annotation=field.type,
            )
            for field in fields(group)
        ]
        for name, group in groups.items()
    }
    expanded = [*own, *(option for members in options.values() for option in members)]

    @functools.wraps(command)
    def wrapper(**given: Any) -> T:
        for name, group in groups.items():
            given[name] = group(**{option.name: given.pop(option.name) for option in options[name]})
        return command(**given)

    wrapper.__signature__ = inspect.Signature(expanded)  # type: ignore[attr-defined]
    wrapper.__annotations__ = {p.name: p.annotation for p in expanded}
    return wrapper
