"""The logging options that all long-running commands share."""

from dataclasses import dataclass
from enum import StrEnum
from typing import Annotated

import typer

from ops.config.environment import LOG_FORMAT, LOG_LEVEL


class LogLevel(StrEnum):
    """The values of `--log-level`."""

    DEBUG = "debug"
    INFO = "info"
    WARNING = "warning"
    ERROR = "error"


class LogFormat(StrEnum):
    """The values of `--log-format`."""

    TEXT = "text"
    JSON = "json"


@dataclass(frozen=True, slots=True, kw_only=True)
class LogOptions:
    """The logging options. Each field becomes the command-line option of the same name."""

    log_level: Annotated[
        LogLevel | None,
        typer.Option(
            envvar=LOG_LEVEL,
            metavar="LEVEL",
            case_sensitive=False,
            help="Lowest level to log: debug, info, warning or error (default: warning, but info"
            " for the keeper of a cluster).",
        ),
    ] = None
    log_format: Annotated[
        LogFormat,
        typer.Option(
            envvar=LOG_FORMAT,
            metavar="FORMAT",
            case_sensitive=False,
            help="Format of the log on standard error: text or json.",
        ),
    ] = LogFormat.TEXT

    def to_argv(self) -> list[str]:
        """Return the command-line arguments for the options that differ from their defaults."""
        level = [f"--log-level={self.log_level}"] if self.log_level else []
        is_default = self.log_format is LogFormat.TEXT
        return level if is_default else [*level, f"--log-format={self.log_format}"]
