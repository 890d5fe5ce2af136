"""Writes the manual page ostraka(1): `python -m ops.generators.reference.man_page FILE`."""

import sys
from pathlib import Path

from ops.generators.reference.options import commands

HEAD = r""".TH OSTRAKA 1 "" "Ostraka" "User Commands"
.SH NAME
ostraka \- an S3-compatible object store with erasure coding
.SH SYNOPSIS
.B ostraka
.I COMMAND
[\fIOPTION\fR]...
.SH DESCRIPTION
.B ostraka serve
runs a whole store on one machine, and
.B ostraka up
runs one machine of a cluster.
.B ostraka
.I COMMAND
.B \-\-help
shows a command's examples and options.
.SH COMMANDS
"""
TAIL = r""".SH FILES
.TP
.I /var/lib/ostraka
State of a cluster machine: settings, keys, certificates and etcd data.
.TP
.I /opt/ostraka/share/ostraka
Documentation, systemd units, alerts, dashboards and the Helm chart.
"""


def man_page() -> str:
    """Return the troff source of the man page, with a summary of every command."""
    entries = []
    for command in commands():
        name, summary = command.name, command.paragraphs[0]
        entries.append(f".TP\n.B {_escape_troff(name)}\n{_escape_troff(summary)}\n")
    return HEAD + "".join(entries) + TAIL


def _escape_troff(text: str) -> str:
    """Escape text so that troff prints it literally."""
    escaped = text.replace("\\", r"\e").replace("-", r"\-")
    return rf"\&{escaped}" if escaped.startswith((".", "'")) else escaped


if __name__ == "__main__":
    Path(sys.argv[1]).write_text(man_page())
