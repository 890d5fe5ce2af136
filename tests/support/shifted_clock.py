"""Runs an `ostraka` command whose wall clock is 20 minutes ahead while a file exists.

Usage: python shifted_clock.py FILE COMMAND...
"""

import os
import sys
import time

SHIFT_SECONDS = 20 * 60

if __name__ == "__main__":
    marker, real_time_ns = sys.argv.pop(1), time.time_ns
    time.time_ns = lambda: real_time_ns() + os.path.exists(marker) * SHIFT_SECONDS * 10**9
    time.time = lambda: time.time_ns() / 1e9

    from ops.cli.main import main

    main()
