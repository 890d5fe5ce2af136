"""The `ostraka` command line."""

import sys

# On other systems, importing any command would fail with a traceback.
if sys.platform != "linux":
    sys.exit("ostraka: this program runs only on Linux, so use a container or a virtual machine.")
