"""Writes every reference page."""

from ops.generators.reference.pages import render_reference_pages

for path, content in render_reference_pages().items():
    path.write_text(content)
