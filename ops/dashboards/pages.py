"""Lists the generated dashboards and their files."""

import json
from pathlib import Path

from grafana_foundation_sdk.cog.encoder import JSONEncoder

from ops.dashboards.buckets import BUCKETS
from ops.dashboards.drives import DRIVES
from ops.dashboards.etcd import ETCD
from ops.dashboards.health import HEALTH
from ops.dashboards.node import NODE
from ops.dashboards.postgres import POSTGRES
from ops.dashboards.processes import PROCESSES
from ops.dashboards.runbooks import RUNBOOKS
from ops.dashboards.traffic import TRAFFIC

OPS_DIRECTORY = Path(__file__).parents[1]
CHART_FILES = OPS_DIRECTORY.parent / "helm" / "ostraka" / "files"
ALERTS = OPS_DIRECTORY / "alerts" / "ostraka.yaml"
DASHBOARDS = (HEALTH, TRAFFIC, BUCKETS, NODE, DRIVES, PROCESSES, ETCD, POSTGRES, RUNBOOKS)


def render_generated_files() -> dict[Path, str]:
    """Return the content of every generated file by path.

    The chart needs its own copies, because Helm reads only files inside the chart.
    """
    files = {CHART_FILES / "alerts.yaml": ALERTS.read_text()}
    for dashboard in DASHBOARDS:
        content = json.dumps(dashboard, cls=JSONEncoder, indent=1) + "\n"
        for directory in (OPS_DIRECTORY / "dashboards" / "json", CHART_FILES / "dashboards"):
            files[directory / f"{dashboard.uid}.json"] = content
    return files
