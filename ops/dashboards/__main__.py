"""Writes every dashboard, and the Helm chart's copies of the dashboards and alert rules."""

from ops.dashboards.pages import generated

for path, content in generated().items():
    path.write_text(content)
