"""Prints the licenses of all installed Python packages, for the image and the Debian package."""

import re
import sys
from collections.abc import Iterable
from importlib.metadata import Distribution, distributions
from typing import Final

_LICENSE_FILE: Final = re.compile(
    r"\.dist-info/.*(?i:licen[sc]e|copying|notice)|^\w.*/(?:LICEN[SC]E|COPYING|NOTICE)[^/]*$"
)
"""Matches a package's own license files, and those beside the code that it vendors."""


def find_declared_license(package: Distribution) -> str:
    """Return the license that a package's metadata names. Raises ValueError if it names none."""
    fields = package.metadata
    classifiers = [each for each in fields.get_all("Classifier", []) if each.startswith("License")]
    names = (
        fields.get_all("License-Expression")
        or [each.rpartition(" :: ")[2] for each in classifiers]
        or [each.partition("\n")[0] for each in fields.get_all("License", [])]
    )
    if not any(names):
        raise ValueError(f"the package {package.name} names no license")
    return ", ".join(names)


def render_notice(packages: Iterable[Distribution]) -> str:
    """List the packages with their licenses, followed by the license files that they ship."""
    summary, texts = ["This distribution of Ostraka contains these Python packages:", ""], []
    for package in sorted(packages, key=lambda each: each.name.lower()):
        summary.append(f"{package.name} {package.version}: {find_declared_license(package)}")
        for file in package.files or ():
            if _LICENSE_FILE.search(str(file)):
                texts += ["", f"==== {file} ====", "", file.read_binary().decode(errors="replace")]
    return "\n".join([*summary, *texts])


if __name__ == "__main__":
    sys.stdout.buffer.write(render_notice(distributions()).encode())
