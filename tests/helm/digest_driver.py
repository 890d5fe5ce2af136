"""Runs inside the tools' environment: renders a chart many times, without validating values or objects.

Standard input: {"chart": path, "sets": [values, …]}. Standard output: for each set {"error": text,
"digest": a hash of the objects, "notes": text}. The hash omits comments.
"""

import hashlib
import json
import re
import shutil
import sys
import tempfile
from typing import Any

import helm_python  # type: ignore[import-not-found]

IRRELEVANT = re.compile(r"\n#.*")


def render(chart: Any, values: dict[str, Any]) -> dict[str, str]:
    try:
        files = chart.render(values, name="pots", namespace="clay")
    except helm_python.HelmError as error:
        return {"error": str(error), "digest": "", "notes": ""}
    notes = files.pop("ostraka/templates/NOTES.txt")
    objects = IRRELEVANT.sub("", "".join(f"\n{files[name]}" for name in sorted(files)))
    return {"error": "", "digest": hashlib.sha256(objects.encode()).hexdigest(), "notes": notes}


def main() -> None:
    request = json.load(sys.stdin)
    with tempfile.TemporaryDirectory() as folder:
        # Helm would compile the schema for every set, which takes longer than rendering.
        skipped = shutil.ignore_patterns("values.schema.json")
        shutil.copytree(request["chart"], folder, ignore=skipped, dirs_exist_ok=True)
        with helm_python.Chart.load(folder) as chart:
            json.dump([render(chart, values) for values in request["sets"]], sys.stdout)


if __name__ == "__main__":
    main()
