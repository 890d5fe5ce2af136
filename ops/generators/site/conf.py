"""Sphinx's configuration. The source is the repository, so its relative links need no change.

The README is the home page, and its table of pages is the navigation.
"""

import re
import shutil
from pathlib import Path
from typing import Any

ROOT = Path(__file__).parents[3]

project = html_title = "Ostraka"
root_doc = "README"
include_patterns = ["README.md", "CHANGELOG.md", "helm/ostraka/README.md", "ops/*/*.md"]
exclude_patterns = [".*", "build", "cluster", "data", "tests", "ops/pytest_plugin"]
extensions = ["myst_parser"]
myst_heading_anchors = 4  # with the same names as on GitHub
smartquotes = False  # they would turn the -- of an option into a dash
highlight_language = "none"
suppress_warnings = [
    "misc.highlighting_failure",  # examples may contain placeholders
    "toc.not_included",  # runbooks and decisions are reached through their indexes
]

html_theme = "furo"
html_logo = html_favicon = str(ROOT / "ops/docs/pictures/logo.svg")
html_static_path = html_css_files = ["site.css"]
html_search_scorer = str(ROOT / "ops/generators/site/scorer.js")
html_show_search_summary = False  # browsers do not let a page from a file read other files
html_copy_source = html_show_copyright = html_use_index = False


def format_navigation(readme: str) -> str:
    """Return a part of the navigation for each row of the README's table of pages."""
    lines: list[str] = []
    table = readme.partition("\n## Documentation\n")[2]
    for caption, row in re.findall(r"^\| \*\*(.+?)\*\* \|(.+)", table, re.MULTILINE):
        links = re.findall(r"\[(.+?)\]\((\S+?)\.md\)", row)
        entries = [f"{title} <{page}>" for title, page in links]
        if not lines:
            entries.insert(0, "Install and run <self>")
        lines += ["", "```{toctree}", ":hidden:", f":caption: {caption}", *entries, "```"]
    return "\n".join(lines)


def prepare_page(_app: object, name: str, source: list[str]) -> None:
    """Add the navigation, and point links to a directory at its index, which GitHub shows there."""
    source[0] = re.sub(r"(\]\([\w./]*(?:decisions|runbooks))\)", r"\1/README.md)", source[0])
    if name == root_doc:
        without_logo = re.sub(r"\A# <img .*?> ", "# ", source[0])
        source[0] = without_logo + format_navigation(source[0])


def finish_site(app: Any, error: Exception | None) -> None:
    """Add index.html, and the pictures that pages include with HTML, which Sphinx does not copy."""
    if error is None:
        shutil.copy(app.outdir / "README.html", app.outdir / "index.html")
        pictures = "ops/docs/pictures"
        shutil.copytree(ROOT / pictures, app.outdir / pictures, dirs_exist_ok=True)


def setup(app: Any) -> None:
    app.connect("source-read", prepare_page)
    app.connect("build-finished", finish_site)
