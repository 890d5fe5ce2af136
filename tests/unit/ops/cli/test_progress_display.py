"""Progress is one line on a terminal, and an occasional line in a log."""

import sys

from ops.cli.progress import LOG_INTERVAL_SECONDS, ProgressDisplay

CLEAR = "\r\x1b[K"


def test_a_log_gets_new_stages_at_once_and_changed_counts_occasionally(capsys):
    seconds = 0.0
    with ProgressDisplay(lambda: seconds) as display:
        display.update("500 scanned")
        seconds += LOG_INTERVAL_SECONDS
        display.update("1,000 scanned")
        display.update("1,500 scanned")
        display.update("comparing", stage="comparing")
        seconds += LOG_INTERVAL_SECONDS
        display.update("comparing", stage="comparing")
    assert capsys.readouterr() == ("", "1,000 scanned\ncomparing\n")


def test_a_terminal_gets_one_line_that_fits_and_is_removed(capsys, monkeypatch):
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    monkeypatch.setenv("COLUMNS", "10")
    with ProgressDisplay() as display:
        display.update("500 scanned")
        display.update("comparing", stage="comparing")
        display.update("7 equal", stage="comparing")
    assert capsys.readouterr() == ("", f"{CLEAR}500 scann{CLEAR}comparing\n{CLEAR}7 equal{CLEAR}")
