"""Generates the reference page of commands, options and environment variables."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import typer

from ops.cli.admin.main import admin
from ops.cli.main import app
from ops.config.environment import (
    CANARY_SECONDS,
    HUNG_SECONDS,
    LIFECYCLE_DAY_SECONDS,
    NODE_CA,
    ROOT_ACCESS_KEY,
    ROOT_ACCESS_KEY_FILE,
    ROOT_SECRET_KEY,
    ROOT_SECRET_KEY_FILE,
    SCRUB_PASS_SECONDS,
    SNAPSHOT_SECONDS,
    SOURCE_ACCESS_KEY,
    SOURCE_ACCESS_KEY_FILE,
    SOURCE_SECRET_KEY,
    SOURCE_SECRET_KEY_FILE,
    SOURCE_SESSION_TOKEN,
)


def commands() -> Iterator[tuple[str, Any]]:
    """Yield every CLI command with its full name, in the order of `--help`."""
    top: Any = typer.main.get_command(app)
    for name, command in top.commands.items():
        if name != "admin":
            yield from _walk_commands(f"ostraka {name}", command)
    yield from _walk_commands("ostraka admin", typer.main.get_command(admin))


def _walk_commands(name: str, command: Any) -> Iterator[tuple[str, Any]]:
    if hasattr(command, "commands"):
        for inner, subcommand in command.commands.items():
            yield from _walk_commands(f"{name} {inner}", subcommand)
    else:
        yield name, command


def describe_environment_variables() -> dict[str, str]:
    """Return the description of every environment variable by name."""
    descriptions = {
        ROOT_ACCESS_KEY: "Root's access key: 3 to 128 letters, digits or `_ + . @ -`.",
        ROOT_SECRET_KEY: "Root's secret key: 8 to 128 printable characters without spaces.",
        ROOT_ACCESS_KEY_FILE: f"File with root's access key, instead of `{ROOT_ACCESS_KEY}`.",
        ROOT_SECRET_KEY_FILE: f"File with root's secret key, instead of `{ROOT_SECRET_KEY}`.",
        SOURCE_ACCESS_KEY: "Access key of the store that `ostraka import` copies from.",
        SOURCE_SECRET_KEY: "Secret key of the store that `ostraka import` copies from.",
        SOURCE_ACCESS_KEY_FILE: f"File to read instead of `{SOURCE_ACCESS_KEY}`.",
        SOURCE_SECRET_KEY_FILE: f"File to read instead of `{SOURCE_SECRET_KEY}`.",
        SOURCE_SESSION_TOKEN: "Session token, if the keys of an import's source are temporary.",
        LIFECYCLE_DAY_SECONDS: "For tests: length in seconds of one day in lifecycle rules (0.1 "
        "to 86400; default: 86400).",
        SCRUB_PASS_SECONDS: "Duration in seconds of one scrub pass, which verifies every shard (1 "
        "to 31622400; default: 1209600, or 14 days).",
        SNAPSHOT_SECONDS: "Seconds between snapshots of the metadata on the drives (1 to "
        "31622400; default: 86400, or one day). Changes are copied twice a minute.",
        CANARY_SECONDS: "Seconds between the canary's test requests (0.1 to 3600; default: 5)."
        " 0 turns the canary off.",
        HUNG_SECONDS: "Seconds after which `serve`, `up` and `gateway` restart a hung process (5 to"
        " 3600; default 30). Storage processes and nodes get twice as long.",
    }
    descriptions[NODE_CA] = (
        "PEM file of the CA that signed the nodes' certificates. Setting it enables TLS for "
        "connections to nodes."
    )
    for _, command in commands():
        for parameter in command.params:
            if parameter.envvar:
                descriptions[str(parameter.envvar)] = f"`{parameter.opts[0]}`: {parameter.help}"
    return descriptions


def page() -> str:
    """Return the Markdown source of `ops/docs/configuration.md`."""
    lines = [
        "# Commands and options",
        "",
        "There is no configuration file. Secrets come from the environment or from files, except "
        "for",
        "`--join` and the `--secret-key` of a new account, which are visible in process listings.",
        "",
        "This page is generated from the code by `python -m ops.reference`.",
        "",
        "## Environment",
        "",
        "Any other variable that starts with `OSTRAKA_` is rejected at startup.",
        "",
        "| Variable | Description |",
        "|---|---|",
    ]
    lines += [
        f"| `{name}` | {meaning} |" for name, meaning in describe_environment_variables().items()
    ]
    for name, command in commands():
        arguments = [p for p in command.params if p.param_type_name == "argument"]
        usage = [name, *(_format_argument(parameter) for parameter in arguments)]
        summary = (command.help or "").partition("\n\n")[0].replace("\n", " ")
        lines += ["", f"## `{' '.join(usage)}`", "", summary, ""]
        options = [p for p in command.params if p.param_type_name == "option"]
        if options:
            lines += ["| Option | Default | Description |", "|---|---|---|"]
            lines += [_format_option_row(parameter) for parameter in options]
    return "\n".join(lines) + "\n"


def _format_argument(parameter: Any) -> str:
    text = parameter.metavar or str(parameter.name).upper()
    return text if parameter.required else f"[{text}]"


def _default_metavar(parameter: Any) -> str:
    kinds = {int: "N", float: "NUMBER", Path: "PATH"}
    return kinds.get(parameter.type_descriptor.annotation, "TEXT")


def _format_option_row(parameter: Any) -> str:
    default = parameter.default
    if parameter.required:
        text = "required"
    elif default is None or default is False or default == "" or callable(default):
        text = ""
    else:
        text = f"`{default}`"
    value = "" if parameter.is_flag else f" {parameter.metavar or _default_metavar(parameter)}"
    repeated = " Repeatable." if parameter.multiple and "repeat" not in parameter.help else ""
    names = ", ".join(f"`{name}{value}`" for name in parameter.opts)
    cells = (names, text, f"{parameter.help or ''}{repeated}")
    return "| " + " | ".join(cell.replace("|", r"\|") for cell in cells) + " |"
