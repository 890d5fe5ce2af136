"""`ok-to-stop --wait` outlasts a store that does not answer, but not one that rejects the request."""

import json

import pytest
from typer.testing import CliRunner

from ops.cli.admin import client
from ops.cli.admin.main import admin
from ops.cli.admin.maintenance import commands
from ops.config.environment import ROOT_ACCESS_KEY, ROOT_SECRET_KEY

YES = 200, json.dumps({"machines": ["m2"], "ok": True}).encode()
UNKNOWN = 404, json.dumps({"code": "NoSuchMachine", "message": "m2 is not known"}).encode()


@pytest.mark.parametrize(
    ("first", "wait", "is_yes"),
    [
        (ConnectionRefusedError(), "1m", True),
        (ConnectionResetError(), "1m", True),
        ((502, b"<html>Bad Gateway</html>"), "1m", True),
        (UNKNOWN, "1m", False),
        (ConnectionRefusedError(), "0s", False),
    ],
)
def test_wait_asks_again_unless_the_request_is_rejected(monkeypatch, first, wait, is_yes):
    responses = [first, YES]

    def send(*_):
        if isinstance(response := responses.pop(0), Exception):
            raise response
        return response

    monkeypatch.setattr(client, "_send_with_tls_fallback", send)
    monkeypatch.setattr(commands, "_RETRY_SECONDS", 0.0)
    result = CliRunner().invoke(
        admin,
        ["ok-to-stop", "m2", "--wait", wait, "--url", "http://127.0.0.1:1"],
        env={ROOT_ACCESS_KEY: "ROOT", ROOT_SECRET_KEY: "root-secret"},
    )
    assert (result.exit_code == 0, len(responses)) == (is_yes, 0 if is_yes else 1), result.output
