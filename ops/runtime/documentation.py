"""Finds the documentation pages and runbooks that are installed with the program."""

from pathlib import Path
from typing import Final

from placement.runtime.paths import is_directory

_PACKAGE_DIRECTORY: Final = Path(__file__).resolve().parents[1]


def page_path(page: str) -> Path:
    """Return the path of a page such as "sizing.md", or of a runbook such as "OstrakaDriveDead".

    An installation has the repository's layout below share/ostraka, in one of the directories above
    the package: a virtual environment, ~/.local or /usr/local.
    """
    relative = f"ops/docs/{page}" if page.endswith(".md") else f"ops/runbooks/{page}.md"
    roots = (
        _PACKAGE_DIRECTORY.parent,
        *(parent / "share" / "ostraka" for parent in _PACKAGE_DIRECTORY.parents),
    )
    return (
        next((root for root in roots if is_directory(root / "ops" / "docs")), roots[0]) / relative
    )
