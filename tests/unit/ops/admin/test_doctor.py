"""The findings of `ostraka admin doctor`, and the pages that they link to."""

import ast
import re
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgspec
import pytest

from ops.admin import doctor
from ops.admin.doctor import CHECKS, DoctorInputs, FilesystemInfo, applicable_checks, run_checks
from ops.admin.doctor_inputs import days_until_certificates_expire
from ops.health.inputs import EtcdMember, LocalMetadata, ObservedDatabase, ObservedEtcdState
from ops.keeper.job_status import JobStatuses, ReplicationCounts, ReplicationJobStatus
from ops.runtime.documentation import page_path
from placement.runtime.certificates import LoadedCertificate, LoadedFile
from placement.runtime.system_calls import is_clock_synchronized
from tests.support.doubles.health_inputs import cluster, machine, response

ONE_DOWN = [EtcdMember(name=f"m{number}", is_online=number != 2) for number in (1, 2, 3)]
FULL_DISK = LocalMetadata(directory="/srv", is_full=True)
SUBJECTS = (
    *("clock", "etcd", "one disk", "in memory", "nfs", "LimitNOFILE", "--region", "TLS", "parity"),
    *("certificate", "flush", "commit", "node", "version", "full", "free"),
)
"""A finding's page must mention the first of these words that the finding contains."""


def drives(conditions="uuuuuu", **more):
    return response(machine(conditions, **more))


def cluster_inputs(**more):
    return {"status": response(cluster("uu uu uu", **more))}


def disk(
    path: str, device: int, filesystem: str = "xfs", free_share: float = 0.5
) -> FilesystemInfo:
    return FilesystemInfo(path=path, device=device, filesystem=filesystem, free_share=free_share)


def test_healthy_store_has_no_findings() -> None:
    disks = tuple(disk(f"/mnt/d{number}", number) for number in range(1, 7))
    assert run_checks(DoctorInputs(status=drives(), disks=disks)) == []


@pytest.mark.parametrize(
    ("overrides", "check", "message"),
    [
        (
            cluster_inputs(metadata=ObservedEtcdState(members=ONE_DOWN)),
            "etcd",
            "etcd member m2 is down",
        ),
        (cluster_inputs(clock_offsets={"m1": 0, "m2": 7200, "m3": 0}), "clocks", "m2 differs"),
        ({"is_clock_synced": False}, "clocks", "start chrony"),
        ({"clocks": {"m2": -3.0, "m1": 0.2}}, "clocks", "the clock of m2 is 3.0 s behind"),
        ({"etcd_version": "3.5.9"}, "etcd", "etcd 3.5.9 may"),
        (cluster_inputs(metadata=ObservedEtcdState(is_full=True)), "etcd", "etcd is full"),
        ({"status": drives(metadata=FULL_DISK)}, "space", "The disk of /srv, which holds"),
        ({"status": drives("uuuuuf")}, "space", "is full: /mnt/d6"),
        ({"disks": (disk("/srv", 9, free_share=0.02),)}, "space", "the disk of /srv has 2% free"),
        ({"drive_flush_seconds": {"/mnt/d1": (100, 25.0)}}, "flush times", "takes 250 ms"),
        ({"commits": 100, "commit_seconds": 9.0}, "flush times", "commit of metadata takes 90 ms"),
        ({"round_trips": {"m1": 0.001, "m2": None}}, "network", "node m2 does not respond"),
        ({"round_trips": {"m1": 0.08}}, "network", "takes 80 ms"),
        ({"certificates": {"/c.pem": 5.0}}, "certificates", "expires in 5 days"),
        ({"certificates": {"/c.pem": -1.0}}, "certificates", "has expired"),
        (cluster_inputs(versions={"m1": "a", "m2": "b"}), "versions", "a (m1); b (m2)"),
        ({"disks": (disk("/mnt/d1", 1), disk("/mnt/d2", 1))}, "settings", "on one disk"),
        ({"disks": (disk("/mnt/d1", 1, "tmpfs"),)}, "settings", "in memory"),
        ({"disks": (disk("/mnt/d1", 1, "nfs4"),)}, "settings", "on nfs4"),
        ({"is_open_without_tls": True}, "settings", "without TLS"),
        ({"regions": {"m2": "eu-1", "m1": "us-1"}}, "settings", "m1 us-1, m2 eu-1"),
        ({"descriptors_max": 1024}, "settings", "LimitNOFILE="),
        ({"status": drives("u", scheme=(1, 0))}, "settings", "no parity"),
    ],
)
def test_each_problem_produces_only_its_own_finding(
    overrides: dict[str, Any], check: str, message: str
) -> None:
    (finding,) = run_checks(DoctorInputs(**{"status": drives(), **overrides}))
    assert finding.check == check
    assert message in finding.sentence
    (subject, *_) = (word for word in SUBJECTS if word in finding.sentence)
    assert subject.lower() in page_path(finding.runbook).read_text().lower()


def test_every_page_that_a_check_links_to_exists() -> None:
    source = Path(doctor.__file__).read_text()
    texts = [node.value for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Constant)]
    named = {t for t in texts if isinstance(t, str) and re.fullmatch(r"Ostraka\w+|[\w-]+\.md", t)}
    assert len(named) > 5
    assert [name for name in named if not page_path(name).is_file()] == []
    assert len(CHECKS) == 12


def test_only_what_the_store_has_is_checked() -> None:
    assert set(CHECKS) - set(applicable_checks(DoctorInputs(status=drives()))) == {
        "replication",
        *("etcd", "postgresql", "network", "certificates", "versions"),
    }
    with_tls = DoctorInputs(**cluster_inputs(), certificates={"/c.pem": 90.0})
    jobs = JobStatuses(replication=ReplicationJobStatus(replicated=[ReplicationCounts()]))
    status = msgspec.structs.replace(with_tls.status, jobs=jobs)
    with_tls = msgspec.structs.replace(with_tls, status=status)
    assert set(CHECKS) - set(applicable_checks(with_tls)) == {"postgresql"}
    with_database = msgspec.structs.replace(with_tls, database=ObservedDatabase(holds_records=True))
    assert applicable_checks(with_database) == CHECKS


def test_each_loaded_certificate_is_reported_once() -> None:
    files = [
        LoadedFile("/old", (LoadedCertificate(86_400, -90 * 86_400, "CN=a"),)),
        LoadedFile("/short", (LoadedCertificate(86_400, 0, "CN=a"),)),
        LoadedFile("/odd", (), has_unknown_expiry=True),
    ]
    inputs = replace(machine("uuuuuu"), certificates={"local": files}, now_seconds=0)
    days = days_until_certificates_expire(inputs)
    assert days == {"/old": 1, "/short": 1, "/odd": -1}
    assert len(run_checks(DoctorInputs(status=response(inputs), certificates=days))) == 3
    assert is_clock_synchronized() in (True, False)
