"""An interrupted command reports success only if Ctrl-C is its normal end."""

import pytest
from typer.testing import CliRunner

from ops.cli.admin.main import admin
from ops.cli.admin.options import AdminOptions


@pytest.mark.parametrize(
    ("command", "exit_code"),
    [
        ("status --json", 130),
        ("status --watch", 0),
        ("bucket changes photos --json", 130),
        ("bucket changes photos --follow", 0),
    ],
)
def test_exit_code_after_ctrl_c(monkeypatch, command, exit_code):
    def interrupt(*_, **__):
        raise KeyboardInterrupt

    monkeypatch.setattr(AdminOptions, "get", interrupt)
    result = CliRunner().invoke(admin, [*command.split(), "--url", "http://127.0.0.1:1"])
    assert result.exit_code == exit_code, result.output
