"""Hints for command lines that cannot be parsed: one case for each rule."""

import subprocess
import sys

import pytest

from ops.cli.main import run

SECRET = "wJalrXUtnFEMI/K7MDENG"


@pytest.fixture
def hint(capsys, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def read_hint(line):
        assert run(line.split()) == 2, line
        [message] = capsys.readouterr().err.splitlines()
        return message

    return read_hint


def test_hints_name_the_right_form(hint):
    for line, ending in (
        ("amdin policy ls", "did you mean admin?"),
        ("user create", "did you mean `ostraka admin user`?"),
        ("admin user disable ann", "use create, list, delete or show"),
        ("admin heal", "`ostraka admin status` shows its progress"),
        ("mb photos", "`aws s3 mb s3://BUCKET`"),
        ("admin --dir d stauts", "did you mean status?"),
        ("admin --dir d --jsno status", "did you mean --json?"),
        ("admin --dir d status -json", "did you mean --json?"),
        ("admin --dir d", "needs a command: see `ostraka admin --help`"),
        ("admin --", "needs a command: see `ostraka admin --help`"),
        ("admin status --dir", "--dir needs a value: --dir DIR"),
        ("admin status --json=yes", "--json takes no value: give it alone, or leave it out"),
        (
            "admin role create reader",
            "needs FILE: the form is `ostraka admin role create ROLE FILE`",
        ),
        ("serve d1 d2 d3", "give each drive as --drive PATH, and see `ostraka serve --help`"),
        ("serve new --address 10.0.0.1:9000", "takes the options of `minio server`"),
        ("serve new --bucket-metrics 5", "`ostraka admin settings set --bucket-metrics N`"),
        ("admin --dir d limit set user ann --requests 100/m", "like 100 or 100/s"),
        ("serve new --tls_cert c", "did you mean --tls-cert?"),
        ("serve new --log-level warn", "--log-level: must be debug, info, warning or error"),
        ("admin top --every 5 s", "contain spaces, and see `ostraka admin top --help`"),
    ):
        assert hint(line).endswith(ending), line


def test_an_invalid_variable_is_named_instead_of_its_option(hint, monkeypatch):
    monkeypatch.setenv("OSTRAKA_LOG_LEVEL", "loud")
    assert hint("serve new").startswith("ostraka: OSTRAKA_LOG_LEVEL: must be")
    assert hint("serve new --log-level=loud").startswith("ostraka: --log-level: must be")


def test_a_command_for_something_else_is_not_suggested(hint):
    for line in ("admin access-key rotate", "admin node drain", "stop", "serve new -x"):
        assert "did you mean" not in hint(line), line


def test_hints_do_not_repeat_a_possible_secret(hint):
    for line in (
        "{}",
        "admin user add ann {}",
        "admin user list -p{}",
        "admin --secret-key={} status",
        "up {}",
        "serve new /{}",
        "serve new --log-level {}",
        "admin speedtest --size {}",
    ):
        message = hint(line.format(SECRET))
        assert SECRET[:6] not in message, line
        assert "Value error" not in message, line


def test_a_request_rate_may_have_its_unit(monkeypatch, tmp_path):
    sent = []
    monkeypatch.setattr(
        "ops.cli.admin.rate_limits.commands._send", lambda *call: sent.append(call[-1])
    )
    assert run(f"admin --dir {tmp_path} limit set user ann --requests 100/s".split()) == 0
    assert sent == [{"requests_per_second": 100, "bytes_per_second": None}]


def test_another_system_gets_one_sentence():
    code = "import sys; sys.platform = 'win32'; sys.modules['fcntl'] = None; import ops.cli.main"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    [message] = done.stderr.splitlines()
    assert done.returncode == 1
    assert "only on Linux" in message
