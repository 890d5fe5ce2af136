"""Tables of `ostraka admin`."""

import msgspec
import pytest

from ops.cli.admin.iam import IamOptions
from ops.cli.admin.output import print_items
from ops.cli.admin.rebuild import _print_object
from ops.cli.admin.requests import TopScreenSample, show_top


@pytest.mark.parametrize("length", [10, 254])
def test_table_never_truncates_values(length: int, capsys: pytest.CaptureFixture[str]) -> None:
    made = {"email": "e" * length, "secret_key": "s" * 40, "url": "https://[fd00::1]:9000"}
    print_items([made], {name: name for name in made}, as_json=False)
    output = capsys.readouterr().out
    assert [value for value in made.values() if value not in output] == []
    assert max(map(len, output.splitlines())) < length + 90, (
        "the table is no wider than its content"
    )


def test_top_keeps_bucket_names_distinct_in_a_narrow_terminal(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    numbers = ("requests", "errors", "bytes_in", "bytes_out", "seconds", "slowest_seconds")
    place = {"operation": "GetObject", **dict.fromkeys(numbers, 1000)}
    names = [f"logs-of-customer-number-{number}" for number in (1, 2)]
    sample = {"seconds": 2.0, "drives": [], "places": [{**place, "bucket": n} for n in names]}
    show_top(msgspec.convert(sample, TopScreenSample))
    output = "".join(line.split(" ", 1)[0] for line in capsys.readouterr().out.splitlines())
    assert [name for name in names if name not in output] == []


def test_user_text_cannot_inject_terminal_control_codes(capsys: pytest.CaptureFixture[str]) -> None:
    odd = "a\x1b[2J\nb"
    IamOptions().print_entity({"Description": odd})
    found = {"created_ms": 0, "bucket": "b", "key": odd, "size_bytes": 1, "readable": True}
    _print_object(found, as_json=False)
    lines = capsys.readouterr().out.splitlines()
    assert [r"a\x1b[2J\nb" in line for line in lines] == [True, True]
