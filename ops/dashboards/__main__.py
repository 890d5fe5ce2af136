"""Writes every dashboard, and the Helm chart's copies of the dashboards and alert rules."""

from ops.dashboards.pages import render_generated_files

for path, content in render_generated_files().items():
    path.write_text(content)
