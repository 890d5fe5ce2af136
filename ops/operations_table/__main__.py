"""Updates the table in the page that is given as an argument, or in the default page."""

import sys
from pathlib import Path

from ops.operations_table.table import PAGE, with_table

page = Path(sys.argv[1]) if len(sys.argv) > 1 else PAGE
page.write_text(with_table(page.read_text("utf-8")), "utf-8")
