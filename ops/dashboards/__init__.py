"""Grafana dashboards as code.

`python -m ops.dashboards` writes their JSON files and the copies in the Helm chart.
"""
