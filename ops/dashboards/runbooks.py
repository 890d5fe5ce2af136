"""The runbooks as a dashboard, so that links to them work without a web site or a running store."""

import re
import zlib
from collections import defaultdict
from pathlib import Path
from typing import Final

from grafana_foundation_sdk.builders import dashboard as builders
from grafana_foundation_sdk.builders import text
from grafana_foundation_sdk.models import dashboard as models
from grafana_foundation_sdk.models.text import TextMode

from ops.dashboards.frame import new_dashboard
from ops.health.problems import KINDS

_DIRECTORY: Final = Path(__file__).parents[1] / "runbooks"
_OTHER_PROBLEMS: Final = "Other problems"
"""The panel for the problems that a page of the manual covers instead of a runbook."""


def codes_by_runbook() -> dict[str, list[str]]:
    """Group the problem codes by their runbook, or by their page of the manual."""
    codes = defaultdict(list)
    for code, kind in KINDS.items():
        codes[kind.runbook].append(str(code))
    return dict(sorted(codes.items()))


def runbook_link(runbook: str) -> builders.DashboardLink:
    return builders.DashboardLink(f"What to do: {runbook}").url(_url(runbook))


def _url(runbook: str) -> str:
    title = _OTHER_PROBLEMS if runbook.endswith(".md") else runbook
    return f"/d/ostraka-runbooks/{runbook.removesuffix('.md')}?viewPanel={_panel_id(title)}"


def _panel_id(title: str) -> int:
    """Derive the ID from the title, so that links stay valid when runbooks are added."""
    return zlib.crc32(title.encode()) >> 8


def _rewrite_link(link: re.Match[str]) -> str:
    """Point a link at another runbook's panel, or replace it with the name of the manual's page."""
    words, page = link.groups()
    if page.startswith("Ostraka"):
        # Grafana resolves a relative URL against its own root, which may be a subpath.
        return f"[{words}](.{_url(page.removesuffix('.md'))})"
    return f"{words} (`{Path(page).name}` in the manual)"


def _runbook_text(path: Path) -> str:
    body = path.read_text().partition("\n")[2].strip()
    return re.sub(r"\[([^\]]+)\]\(([^)#]+\.md)[^)]*\)", _rewrite_link, body)


def _other_problems_text() -> str:
    return "\n".join(
        [
            "Run `ostraka admin status`, which explains each problem and its remedy."
            " `ostraka admin doctor` prints where the manual's page is installed.",
            "",
            "| Problem | Page of the manual |",
            "|---|---|",
            *(
                f"| {', '.join(f'`{code}`' for code in codes)} | `{page}` |"
                for page, codes in codes_by_runbook().items()
                if page.endswith(".md")
            ),
        ]
    )


def _build() -> models.Dashboard:
    dashboard = new_dashboard("runbooks", "Runbooks", "What to do about each alert and problem.")
    texts = {path.stem: _runbook_text(path) for path in sorted(_DIRECTORY.glob("Ostraka*.md"))}
    for title, content in (texts | {_OTHER_PROBLEMS: _other_problems_text()}).items():
        panel = text.Panel().id(_panel_id(title)).title(title).span(12).height(14).targets([])
        dashboard.with_panel(panel.mode(TextMode.MARKDOWN).content(content))
    return dashboard.build()


RUNBOOKS = _build()
