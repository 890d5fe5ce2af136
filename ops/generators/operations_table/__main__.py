"""Updates the table of operations in the page given as an argument, or in the default page."""

import sys
from pathlib import Path

from ops.generators.operations_table.table import PAGE_PATH, replace_table

page = Path(sys.argv[1]) if len(sys.argv) > 1 else PAGE_PATH
page.write_text(replace_table(page.read_text("utf-8")), "utf-8")
