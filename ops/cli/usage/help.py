"""Formats the help of a command, in 80 columns."""

import re
import textwrap
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

import typer

from ops.cli.usage.examples import EXAMPLES
from ops.cli.usage.invocation import names_of_children
from ops.cli.usage.tree import Command, Parameter

WIDTH: Final = 80
_LABEL_WIDTH_MAX: Final = 24
"""The widest label that shares a line with its description."""
_SPACE_BEFORE_OPTION_OR_SETTING: Final = re.compile(r" (?=--|'?[a-z_]+_[a-z]+=)")

VALUE_FORMATS: Final = {
    "SIZE": "Bytes, or a number and a unit. G and GB are 1000^3 bytes; Gi and GiB are 1024^3 bytes."
    " K, M, T and P work in the same way.",
    "DURATION": "A number and a unit (ms, s, m, h, d or w), such as 90s, 1h30m or 7d. A bare number"
    " is seconds, unless the option says otherwise.",
    "DATE": "A date such as 2027-01-31, which means 23:59:59 UTC on that day; a time with a zone,"
    " such as 2027-01-31T18:00:00Z; or a duration from now, such as 12h or 30d.",
    "K+M": "Each object is stored as K data shards and M parity shards on different drives. It"
    " survives the loss of M drives, and takes (K+M)/K times its size.",
}
"""The explanations of placeholders. A command's help shows those that it uses."""

_COMMAND_HEADINGS: Final = {
    "ostraka": {
        "Run a store": "serve server console",
        "Manage a store": "admin import",
        "Run a cluster": "up invite leave root-keys",
        "Run a cluster's processes separately": "node gateway keeper maintain-etcd cosi",
    },
    "ostraka admin": {
        "Monitoring": "status doctor top trace speedtest clock",
        "Users and access": "user access-key group role policy ldap administrator account limit",
        "Buckets and objects": "bucket object destination remote replication site offsite kms-key",
        "Drives and settings": "drive scheme settings",
        "Clusters": "node map init key migrate metadata",
        "Maintenance": "ok-to-stop upgrade secrets",
        "Backup and recovery": "backup rebuild orphans",
    },
}
_OPTION_HEADINGS: Final = {
    "Storage": "drive drives scheme less-redundancy key-on-drives",
    "Cluster": "join machines name zone host-label machine grace etcd-members etcd-quota etcd-program"
    " accept-faulty-etcd",
    "Network": "bind listen advertise address port admin-port console-port website-port"
    " cluster-port public-endpoint domain trusted-proxy",
    "S3 service": "region any-region workers default-keep",
    "Security": "tls-cert tls-key sign-in session-key-file encrypt-at-rest customer-keys-over-http"
    " vault",
    "Recovery": "restore alone peer",
    "Logging": "log-level log-format access-log audit-log audit-authorization-file",
    "Finding the store": "dir url endpoint admin-url ca-file",
    "Connecting to a cluster's etcd (not needed on a machine that runs `ostraka up`)": "etcd etcd-ca"
    " etcd-cert etcd-key cluster-key-file",
}
"""The headings that group options in the help. One is shown if it has at least two options."""
_HELP_OPTION: Final = Parameter("-h, --help", "", "Show this help.")


def format_help(command: Command) -> str:
    """Return a command's help. Headings are bold; `typer.echo` removes that outside a terminal."""
    first, *details = command.paragraphs
    blocks = [
        _wrap(first),
        _section("Examples", _example_lines(command)),
        _wrap(f"Usage: {command.synopsis} [OPTIONS]", later="    "),
        *map(_wrap, details),
        *(_command_sections(command) if command.children else _parameter_sections(command)),
    ]
    return "\n\n".join("\n".join(block) for block in blocks)


def examples_of(command: Command) -> list[str]:
    """Return a command's example lines. A group without any uses each subcommand's first."""
    if (text := EXAMPLES.get(" ".join(command.path[1:]))) is not None:
        return [line.strip() for line in text.strip().splitlines()]
    firsts = (
        next((line for line in examples_of(child) if line.startswith("ostraka ")), "")
        for child in command.children.values()
    )
    return [line for line in firsts if line][:3]


def default_text(parameter: Parameter) -> str:
    """Format a parameter's default as it would be typed. Return "" if it is unset or zero."""
    default = parameter.default
    if not default:
        return ""
    if parameter.metavar == "DURATION" and isinstance(default, float | int):
        return f"{default / 60:g}m" if default % 60 == 0 else f"{default:g}s"
    if parameter.metavar == "SIZE" and isinstance(default, int) and default % (1 << 20) == 0:
        return f"{default >> 20}MiB"
    return str(default)


def describe_parameter(parameter: Parameter) -> str:
    """Return a parameter's description, with its default and repeatability in one style."""
    text = re.sub(r" \(default:? ([^()]*)\)\.$", r". Default: \1.", parameter.description)
    is_repeatable = parameter.is_repeatable and parameter.name.startswith("-")
    return f"{text} Repeatable." if is_repeatable and "repeat" not in text.lower() else text


def _example_lines(command: Command) -> Iterator[str]:
    for index, line in enumerate(examples_of(command)):
        if line.startswith("#"):
            yield from [""] if index else []
            yield from _wrap(line, "  ", "  # ")
            continue
        current = " "
        for piece in _SPACE_BEFORE_OPTION_OR_SETTING.split(line):
            if len(current) + len(piece) + len("  \\") > WIDTH:
                yield f"{current} \\"
                current = "     "
            current += f" {piece}"
        yield current


def _command_sections(group: Command) -> Iterator[list[str]]:
    rows = {}
    aliases = names_of_children(group)
    for name, child in group.children.items():
        label = ", ".join(alias for alias, found in aliases.items() if found is child)
        rows[name] = (label, child.summary)
    headings = _COMMAND_HEADINGS.get(group.name, {})
    grouped, others = _group_rows(rows, headings, size_min=1)
    if others:
        grouped["Other commands" if headings else "Commands"] = others
    yield from _format_tables(grouped)
    yield _wrap(f"`{group.name} COMMAND --help` shows a command's options and examples.")


def _parameter_sections(command: Command) -> Iterator[list[str]]:
    rows = {o.name.removeprefix("--"): _parameter_row(o) for o in (*command.options, _HELP_OPTION)}
    grouped, others = _group_rows(rows, _OPTION_HEADINGS, size_min=2)
    metavars = {parameter.metavar for parameter in (*command.arguments, *command.options)}
    arguments = {"Arguments": [_parameter_row(argument) for argument in command.arguments]}
    values = {"Values": [row for row in VALUE_FORMATS.items() if row[0] in metavars]}
    general = {"Options": others}
    is_specific = len(others) > 1  # if --help is alone, it comes last
    yield from _format_tables(
        arguments | (general | grouped if is_specific else grouped | general) | values
    )


def _parameter_row(parameter: Parameter) -> tuple[str, str]:
    notes = [describe_parameter(parameter)]
    if parameter.is_required and parameter.name.startswith("-"):
        notes.append("Required.")
    if default := default_text(parameter):
        notes.append(f"Default: {default}.")
    if parameter.variable:
        notes.append(f"Variable: {parameter.variable}.")
    return parameter.label, " ".join(notes)


Rows = list[tuple[str, str]]


def _group_rows(
    rows: Mapping[str, tuple[str, str]], headings: Mapping[str, str], *, size_min: int
) -> tuple[dict[str, Rows], Rows]:
    """Return the rows under each heading that gets at least `size_min`, and the other rows."""
    remaining = dict(rows)
    grouped = {}
    for heading, names in headings.items():
        present = [name for name in names.split() if name in remaining]
        if len(present) >= size_min:
            grouped[heading] = [remaining.pop(name) for name in present]
    return grouped, list(remaining.values())


def _format_tables(sections: Mapping[str, Rows]) -> Iterator[list[str]]:
    """Format the sections that have rows, with all descriptions starting in the same column."""
    lengths = (len(label) for rows in sections.values() for label, _ in rows)
    width = max(length for length in lengths if length <= _LABEL_WIDTH_MAX)
    for heading, rows in sections.items():
        if rows:
            yield _section(heading, _table_lines(rows, width))


def _table_lines(rows: Sequence[tuple[str, str]], width: int) -> Iterator[str]:
    indent = " " * (width + 4)
    for label, text in rows:
        if len(label) > width:
            yield f"  {label}"
            yield from _wrap(text, indent, indent)
        else:
            yield from _wrap(text, f"  {label:<{width}}  ", indent)


def _section(heading: str, lines: Iterable[str]) -> list[str]:
    return [typer.style(f"{heading}:", bold=True), *lines]


def _wrap(text: str, first: str = "", later: str = "") -> list[str]:
    return textwrap.wrap(
        text,
        WIDTH,
        initial_indent=first,
        subsequent_indent=later,
        break_long_words=False,
        break_on_hyphens=False,
    )
