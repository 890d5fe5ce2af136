"""Renders the alert runbooks from Markdown to HTML for the console's pages."""

import re
from functools import cache
from pathlib import Path
from typing import Final

from markdown_it import MarkdownIt
from markdown_it.token import Token

from placement.runtime.paths import is_regular_file

RUNBOOK_DIRECTORY: Final = Path(__file__).parents[1] / "runbooks"
_RUNBOOK_NAME_PATTERN: Final = re.compile("Ostraka[A-Za-z]+")
_TITLE_AND_SEVERITY: Final = re.compile(r"\A# .*\s+(Severity:.*)?")
_MARKDOWN: Final = MarkdownIt("commonmark", {"html": False}).enable("table").disable("image")


@cache
def runbook(name: str) -> str:
    """Return a runbook as HTML without its title and severity, or "" if it does not exist."""
    path = RUNBOOK_DIRECTORY / f"{name}.md"
    if _RUNBOOK_NAME_PATTERN.fullmatch(name) is None or not is_regular_file(path):
        return ""
    return render_markdown(_TITLE_AND_SEVERITY.sub("", path.read_text(encoding="utf-8")))


def render_markdown(text: str) -> str:
    """Render Markdown as HTML that is safe to embed in a page. Raw HTML is escaped."""
    tokens = _MARKDOWN.parse(text)
    for token in tokens:
        if token.type in ("heading_open", "heading_close"):
            token.tag = "h3"  # The page has its own h1 and h2.
        token.attrs.pop("style", None)  # The content security policy blocks inline styles.
        if token.children:
            _restrict_links(token.children)
    return str(_MARKDOWN.renderer.render(tokens, _MARKDOWN.options, {}))


def _restrict_links(tokens: list[Token]) -> None:
    """Point links to other runbooks at the console, and reduce all other links to their text."""
    is_runbook = False
    for token in tokens:
        if token.type == "link_open":
            name = str(token.attrs["href"]).removesuffix(".md")
            is_runbook = _RUNBOOK_NAME_PATTERN.fullmatch(name) is not None
            token.attrs = {"href": f"/runbook?name={name}"}
        if token.type in ("link_open", "link_close"):
            token.hidden = not is_runbook
