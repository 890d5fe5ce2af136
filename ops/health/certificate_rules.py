"""Rules about the certificates that the store's processes have loaded, and about rotations."""

from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from ops.health.inputs import HealthInputs
from ops.health.problems import Code, problem
from ops.health.result import Problem
from ops.health.system_rules import join_names
from placement.runtime.certificates import LoadedCertificate

CERTIFICATE_DAYS_MIN: Final = 21.0
_LIFETIME_SHARE_MIN: Final = 0.25
"""Short-lived certificates are usually renewed when a third of their lifetime is left."""


def rotation_problems(inputs: HealthInputs) -> Iterator[Problem]:
    if inputs.unfinished_rotation:
        yield problem(Code.ROTATION_UNFINISHED, name=inputs.unfinished_rotation)


def certificate_problems(inputs: HealthInputs) -> Iterator[Problem]:
    """Yield one problem for each failed reload and each expiry, however many services share it."""
    failures: dict[tuple[str, str], set[str]] = defaultdict(set)
    holders: dict[tuple[str, LoadedCertificate, bool], set[str]] = defaultdict(set)
    for service, files in inputs.certificates.items():
        for error in {file.reload_error for file in files} - {""}:
            paths = {file.path for file in files if file.reload_error == error}
            failures[join_names(paths), error].add(service)
        for file in files:
            # Peers may not need every CA of a bundle, but they need every link of a chain.
            is_needed = not file.is_ca or len(file.certificates) == 1
            for one in file.certificates:
                holders[file.path, one, is_needed].add(service)
    for (path, error), services in sorted(failures.items()):
        yield problem(
            Code.CERTIFICATE_RELOAD_FAILED,
            path=path,
            services=join_names(services),
            error=error.rstrip("."),
        )
    for (path, one, is_needed), services in sorted(holders.items()):
        left, lifetime = (
            one.expires_seconds - inputs.now_seconds,
            one.expires_seconds - one.starts_seconds,
        )
        if left < min(CERTIFICATE_DAYS_MIN * 86_400, lifetime * _LIFETIME_SHARE_MIN):
            expired = Code.CERTIFICATE_EXPIRED if is_needed else Code.BUNDLED_CA_EXPIRED
            yield problem(
                Code.CERTIFICATE_EXPIRING if left > 0 else expired,
                path=path,
                subject=one.subject,
                services=join_names(services),
                left_seconds=max(round(left), 0),
            )
