"""Lists the generated reference pages and their files."""

from pathlib import Path

from ops.generators.reference import metrics, options

DOCS = Path(__file__).parents[2] / "docs"


def render_reference_pages() -> dict[Path, str]:
    """Return the content of every generated reference page by path."""
    return {DOCS / "metrics.md": metrics.page(), DOCS / "configuration.md": options.page()}
