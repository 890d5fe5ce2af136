"""The shortcut for simple values gives the same results and errors as typer."""

from functools import partial

from ops.cli.main import build_cli_parser

WORDS = ("", "0", "007", "9000", "-1", "1.5", "٣", "9" * 30, "1\n", "text", "é", "\udcff", "json")


def outcome(process, command, value):
    try:
        return repr(process(command.context_class(command), value))
    except Exception as error:
        return type(error), str(error)


def test_every_parameter_is_converted_as_typer_converts_it():
    commands, checked = [build_cli_parser(with_admin=True)], set()
    while commands:
        command = commands.pop()
        commands += getattr(command, "commands", {}).values()
        for parameter in command.params:
            kind = parameter.type_descriptor
            info = kind.parameter_info
            variant = (kind.annotation, info.parser, info.min, info.max, parameter.required)
            if parameter.callback is not None or variant in checked:
                continue
            checked.add(variant)
            with_typer = partial(type(parameter).process_value, parameter)
            values = [None, parameter.default, (), *WORDS, *([word, "a"] for word in WORDS)]
            for value in values:
                expected = outcome(with_typer, command, value)
                found = outcome(parameter.process_value, command, value)
                assert found == expected, (parameter.name, value)
    assert len(checked) > 10
