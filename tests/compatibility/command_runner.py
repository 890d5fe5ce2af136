"""Runs the commands of one checkout in a single process, which saves seconds for each command.

Each line of input is a JSON array of a command's words and its environment variables. Each line of
output is an array of the exit status, the standard output and the standard error.
"""

import json
import sys
import traceback

import typer.testing

from tests.compatibility.release_code import build_command


def main() -> None:
    command = build_command()
    typer.testing._get_command = lambda _: command  # type: ignore[attr-defined, assignment]
    for line in sys.stdin:
        words, variables = json.loads(line)
        done = typer.testing.CliRunner().invoke(command, words, env=variables)
        errors = done.stderr
        if isinstance(done.exception, Exception):
            errors += "".join(traceback.format_exception(done.exception))
        print(json.dumps([done.exit_code, done.stdout, errors]), flush=True)


if __name__ == "__main__":
    main()
