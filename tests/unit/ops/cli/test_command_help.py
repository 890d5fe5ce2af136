"""Help and usage errors of the command line, which depend on the installed typer, click and rich."""

import pytest

from ops.cli.main import run
from ops.reference.options import commands

ALL_COMMANDS = [name for name, _ in commands()]


@pytest.mark.parametrize(
    "names",
    [
        pytest.param(["ostraka", "ostraka serve", "ostraka admin backup create"], id="sample"),
        pytest.param(ALL_COMMANDS, id="all", marks=pytest.mark.soak),
    ],
)
def test_commands_print_their_help(names, capsys):
    for name in names:
        assert run([*name.split()[1:], "--help"]) == 0, name
        assert f"Usage: {name} " in capsys.readouterr().out, name


def test_a_usage_error_is_one_line(capsys):
    for words, culprit in (
        (["serve", "dir", "--prot", "1"], "--prot"),
        (["serve", "dir", "--port", "many"], "--port: must be a whole number"),
        (["serve"], "serve needs DIR"),
        (["sevre"], "sevre"),
    ):
        assert run(words) == 2, words
        [line] = capsys.readouterr().err.splitlines()
        assert culprit in line
