"""The three machines and the standby of the endurance test, their shortened timers, and the buckets."""

import json
import math
import threading
import time
from typing import Any, NamedTuple

import httpx
from prometheus_client.parser import text_string_to_metric_families

from ops.config.environment import LIFECYCLE_DAY_SECONDS, SNAPSHOT_SECONDS
from ops.health.result import State
from tests.support import warm_start
from tests.support.aws_session import SESSION
from tests.support.health_oracle import HealthOracle
from tests.support.iam_clients import policy
from tests.support.machines import PORT, Machine, start_cluster
from tests.support.store_process import CLEAN_ENVIRONMENT, NO_WAITING_FOR_LIMITS
from tests.support.waiting import eventually

DAY_SECONDS = 5
EXPIRY_DAYS = 8
ABORT_DAYS = 12
KEEP_SECONDS = 30
RECOVERY_SECONDS = 600.0
COLD_CLASS = "COLD"
ENVIRONMENT = {
    LIFECYCLE_DAY_SECONDS: str(DAY_SECONDS),
    SNAPSHOT_SECONDS: "240",  # the drives keep all changes since the last but one snapshot
}
CONSTANTS = {"ops.keeper.gc.sweep.EVERY_SECONDS": 60.0}
EAGER_HEAP_TRIMMING = {
    "placement.runtime.malloc._TRIM_SIZE_BYTES": 2 << 20,
    "placement.runtime.malloc.SLACK_GROWTH_BYTES_MAX": 2 << 20,
}
"""By default a heap keeps more free memory than the leak check tolerates, and gathers it slowly."""


class Bucket(NamedTuple):
    name: str
    compression: str = "off"
    is_encrypted: bool = False
    is_versioned: bool = False
    has_history: bool = False
    lifetime_seconds: float = math.inf
    """The age from which a lifecycle rule may delete a current object."""


PLAIN = Bucket("plain")
REWOUND = Bucket("rewound", "on", has_history=True)
VERSIONED = Bucket("versioned", "on-with-encryption", is_encrypted=True, is_versioned=True)
"""The clients track and delete the versions of this bucket."""
RECYCLED = Bucket("recycled", is_encrypted=True, is_versioned=True, has_history=True)
"""Lifecycle rules transition and delete the noncurrent versions of this bucket."""
EXPIRING = Bucket("expiring", "on", has_history=True, lifetime_seconds=EXPIRY_DAYS * DAY_SECONDS)
LIMITED = Bucket("limited")
OLD = Bucket("old")
BUCKETS = (PLAIN, REWOUND, VERSIONED, RECYCLED, EXPIRING, LIMITED, OLD)

_ABORT_RULE = {"AbortIncompleteMultipartUpload": {"DaysAfterInitiation": ABORT_DAYS}}
_RULES: dict[Bucket, dict[str, Any]] = {
    PLAIN: {"Transitions": [{"Days": 20, "StorageClass": COLD_CLASS}]},
    EXPIRING: {
        "Transitions": [{"Days": 2, "StorageClass": COLD_CLASS}],
        "Expiration": {"Days": EXPIRY_DAYS},
    },
    RECYCLED: {
        "NoncurrentVersionTransitions": [{"NoncurrentDays": 2, "StorageClass": COLD_CLASS}],
        "NoncurrentVersionExpiration": {"NoncurrentDays": 4},
        "Expiration": {"ExpiredObjectDeleteMarker": True},
    },
}


class AdminFailed(Exception):
    """An `ostraka admin` command exited with an error."""


class StandbyMachine(Machine):
    """A machine that runs `ostraka serve`."""

    def command(self, *options: str) -> list[str]:
        words = ["serve", str(self.state), "--drives", "3", "--workers", "1", *options]
        return [*words, "--bind", self.address, "--port", str(PORT), "--admin-port", "0"]


def run_admin(machine: Machine, *words: str) -> str:
    """Run an admin command in a new process. Unlike `Machine.admin`, this is thread-safe."""
    environment = CLEAN_ENVIRONMENT | {"OSTRAKA_DIR": str(machine.state)}
    done = warm_start.run(["admin", *words], environment, RECOVERY_SECONDS)
    if done.returncode:
        raise AdminFailed(f"ostraka admin {' '.join(words)}: {done.stderr}{done.stdout}")
    return done.stdout


class Cluster:
    """Three machines. The first is never restarted, so that its processes would show a leak."""

    def __init__(self, machines: list[Machine], standby: Machine) -> None:
        """Start the three machines, and wait until the state is `ok`."""
        self.machines, self.first, self.standby = machines, machines[0], standby
        self.primary = machines
        """The gateways of the site that accepts writes."""
        self.admin_lock = threading.Lock()
        """Keeps the primary and root's keys unchanged from a snapshot until the rewind to it."""
        for machine in (*machines, standby):
            machine.constants, machine.environment = dict(CONSTANTS), dict(ENVIRONMENT)
        self.first.constants |= EAGER_HEAP_TRIMMING
        machines[-1].constants |= NO_WAITING_FOR_LIMITS  # so that some requests are rejected
        start_cluster(machines, "--scheme", "4+2")
        self.credentials = self.first.state / "credentials.json"
        self.user_credentials = self.first.folder / "user.json"
        """The clients' keys. Unlike root's, they work at both sites and after a rotation."""
        self.await_ok()
        self._create_user()

    def admin(self, *words: str, at: Machine | None = None) -> Any:
        return json.loads(run_admin(at or self.first, *words, "--json"))

    def await_ok(self) -> list[str]:
        """Wait until every machine reports `ok`, and return the problem codes seen until then.

        Only the main thread may call this.
        """
        codes: dict[str, None] = {}
        deadline = time.monotonic() + RECOVERY_SECONDS
        for machine in self.machines:
            oracle = HealthOracle.of_machine(machine, self.credentials)
            while isinstance(health := oracle.read_health(), str) or health.state is not State.OK:
                assert time.monotonic() < deadline, f"the state does not become ok: {health}"
                if not isinstance(health, str):
                    codes |= dict.fromkeys(problem.code for problem in health.problems)
                time.sleep(2)
        return list(codes)

    def create_buckets(self) -> None:
        s3 = self.first.client(self.credentials)
        self.admin("scheme", "class", "set", COLD_CLASS, "3+3")
        for bucket in BUCKETS:
            name = bucket.name
            s3.create_bucket(Bucket=name)
            self.admin("bucket", "compression", name, bucket.compression)
            if bucket.has_history:
                self.admin("bucket", "history", name, "--keep", f"{KEEP_SECONDS}s")
            if bucket.is_versioned:
                s3.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})
            if bucket.is_encrypted:
                default = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}
                s3.put_bucket_encryption(
                    Bucket=name, ServerSideEncryptionConfiguration={"Rules": [default]}
                )
            rule = {"Status": "Enabled", "Filter": {}, **_ABORT_RULE, **_RULES.get(bucket, {})}
            s3.put_bucket_lifecycle_configuration(
                Bucket=name, LifecycleConfiguration={"Rules": [rule]}
            )
        self.admin(
            "limit", "set", "bucket", LIMITED.name, "--requests", "3", "--bandwidth", "300kB"
        )

    def delete_buckets(self) -> None:
        """Delete all uploads, versions, snapshots and history, and then the buckets."""
        s3 = self.first.client(self.credentials)
        for bucket in BUCKETS:
            name = bucket.name
            s3.delete_bucket_lifecycle(Bucket=name)
            for upload in s3.list_multipart_uploads(Bucket=name).get("Uploads", ()):
                s3.abort_multipart_upload(
                    Bucket=name, Key=upload["Key"], UploadId=upload["UploadId"]
                )
            while versions := _list_some_versions(s3, name):
                errors = s3.delete_objects(Bucket=name, Delete={"Objects": versions}).get("Errors")
                assert not errors, f"cannot delete from {name}: {errors}"
            if bucket.has_history:
                for snapshot in self.admin("bucket", "snapshot", "list", name):
                    self.delete_snapshot(name, snapshot["name"])
                self.admin("bucket", "history", name, "--keep", "off", "--yes")
        for bucket in BUCKETS:
            self._await_history_deleted(bucket.name)
            s3.delete_bucket(Bucket=bucket.name)

    def delete_snapshot(self, bucket: str, name: str) -> None:
        """Delete a snapshot, which may have just expired if a rewind created it."""
        try:
            self.admin("bucket", "snapshot", "delete", bucket, name)
        except AdminFailed:
            if name in [each["name"] for each in self.admin("bucket", "snapshot", "list", bucket)]:
                raise

    def _create_user(self) -> None:
        root, user = json.loads(self.credentials.read_text()), {"UserName": "application"}
        iam: Any = SESSION.client(
            "iam",
            endpoint_url=self.first.url,
            aws_access_key_id=root["access_key"],
            aws_secret_access_key=root["secret_key"],
            region_name="us-east-1",
        )
        iam.create_user(**user)
        document = policy("Allow", ["s3:*", "s3:ReadObjectHistory"])
        iam.put_user_policy(**user, PolicyName="all", PolicyDocument=document)
        key = iam.create_access_key(**user)["AccessKey"]
        keys = {"access_key": key["AccessKeyId"], "secret_key": key["SecretAccessKey"]}
        self.user_credentials.write_text(json.dumps(keys))

    def _await_history_deleted(self, bucket: str) -> None:
        eventually(
            lambda: not self.admin("bucket", "history", bucket)["is_being_deleted"],
            RECOVERY_SECONDS,
            f"the history of {bucket} is not deleted",
        )


def read_metrics(machine: Machine) -> dict[str, float]:
    """Return the metrics of a machine's gateway, each summed over its labels."""
    url = f"http://{machine.address}:{PORT + 1}/metrics"
    text = httpx.get(url, timeout=60, trust_env=False).raise_for_status().text
    totals: dict[str, float] = {}
    for family in text_string_to_metric_families(text):
        for sample in family.samples:
            totals[sample.name] = totals.get(sample.name, 0) + sample.value
    return totals


def _list_some_versions(s3: Any, bucket: str) -> list[dict[str, str]]:
    page = s3.list_object_versions(Bucket=bucket)
    entries = (*page.get("Versions", ()), *page.get("DeleteMarkers", ()))
    return [{"Key": entry["Key"], "VersionId": entry["VersionId"]} for entry in entries]
