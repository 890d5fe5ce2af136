"""Runs PostgreSQL in a release's namespace: a primary and a synchronous standby, with TLS.

The secrets have the form of CloudNativePG's. No failover manager runs, so the roles never change.
"""

import json
import secrets

from tests.kube.api import Resource
from tests.kube.images import POSTGRES_USER_ID, Image
from tests.kube.programs import self_signed_certificate
from tests.kube.release import WAIT_SECONDS, Release, is_ready
from tests.support.waiting import eventually

NAME = "records"
PRIMARY, STANDBY = f"{NAME}-0", f"{NAME}-1"
CHART_VALUES = {"existingSecret": f"{NAME}-app", "caSecret": f"{NAME}-tls"}
START_SCRIPT = f"""
if [ ! -d "$PGDATA" ]; then
    new="$PGDATA.new"
    rm -rf "$new"
    if [ "$HOSTNAME" = {PRIMARY} ]; then
        initdb --data-checksums --username=postgres --encoding=UTF8 "$new"
        postgres --single -D "$new" postgres <<END
CREATE ROLE ostraka LOGIN PASSWORD '$PGPASSWORD'
CREATE ROLE standby LOGIN REPLICATION PASSWORD '$PGPASSWORD'
CREATE DATABASE ostraka OWNER ostraka
END
        cat > "$new/pg_hba.conf" <<END
local all all trust
hostssl ostraka ostraka all scram-sha-256
hostssl replication standby all scram-sha-256
END
    else
        until pg_basebackup --host={NAME} --username=standby --pgdata="$new" \\
            --checkpoint=fast --write-recovery-conf; do sleep 1; done
    fi
    mv "$new" "$PGDATA"
fi
chmod 700 "$PGDATA"  # Kubernetes gives the pod's group access whenever it mounts the volume.
exec postgres -c listen_addresses='*' -c unix_socket_directories=/tmp \\
    -c ssl=on -c ssl_cert_file=/tls/tls.crt -c ssl_key_file=/tls/tls.key \\
    -c synchronous_standby_names='*' -c wal_keep_size=256MB -c wal_retrieve_retry_interval=1s
"""


def manifests(image: Image, password: str) -> list[Resource]:
    labels = {"app": NAME}
    container = {
        "name": "postgres",
        "image": str(image),
        "imagePullPolicy": "IfNotPresent",
        "command": ["bash", "-ec", START_SCRIPT],
        "env": [
            {"name": "PGDATA", "value": "/volume/data"},
            {"name": "PGHOST", "value": "/tmp"},
            {"name": "PGUSER", "value": "postgres"},
            {
                "name": "PGPASSWORD",
                "valueFrom": {"secretKeyRef": {"name": f"{NAME}-app", "key": "password"}},
            },
        ],
        "readinessProbe": {
            "exec": {"command": ["pg_isready"]},
            "periodSeconds": 2,
            "timeoutSeconds": 10,
        },
        # After SIGTERM, PostgreSQL would wait until its clients disconnect.
        "lifecycle": {"preStop": {"exec": {"command": ["pg_ctl", "stop", "--mode=fast"]}}},
        "resources": {"requests": {"cpu": "100m"}},
        "volumeMounts": [
            {"name": "data", "mountPath": "/volume"},
            {"name": "tls", "mountPath": "/tls"},
        ],
    }
    pod = {
        "securityContext": {"fsGroup": POSTGRES_USER_ID},
        "containers": [container],
        "volumes": [{"name": "tls", "secret": {"secretName": f"{NAME}-tls", "defaultMode": 0o440}}],
    }
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "2Gi"}}}
    servers = {
        "replicas": 2,
        "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": pod},
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
    }
    service = {
        "selector": {"statefulset.kubernetes.io/pod-name": PRIMARY},
        "ports": [{"port": 5432}],
    }
    login = {"password": password, "uri": f"postgresql://ostraka:{password}@{NAME}:5432/ostraka"}
    return [
        secret(f"{NAME}-app", login),
        {"apiVersion": "v1", "kind": "Service", "metadata": {"name": NAME}, "spec": service},
        {
            "apiVersion": "apps/v1",
            "kind": "StatefulSet",
            "metadata": {"name": NAME},
            "spec": servers | {"serviceName": NAME},
        },
    ]


def secret(name: str, data: dict[str, str]) -> Resource:
    return {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": data}


def start(release: Release, image: Image) -> None:
    tls = secret(f"{NAME}-tls", self_signed_certificate(NAME))
    items = [tls, *manifests(image, secrets.token_hex(16))]
    listing = {"apiVersion": "v1", "kind": "List", "items": items}
    release.kubectl("create", "--filename=-", stdin=json.dumps(listing))
    wait_for_standby(release)


def query(release: Release, statement: str) -> str:
    options = ("--dbname=ostraka", "--no-align", "--tuples-only", f"--command={statement}")
    return release.kubectl("exec", PRIMARY, "--", "psql", *options).strip()


def wait_for_standby(release: Release) -> None:
    def is_replicating() -> bool:
        return (
            all(is_ready(release.pod(name)) for name in (PRIMARY, STANDBY))
            and query(release, "SELECT sync_state FROM pg_stat_replication") == "sync"
        )

    eventually(is_replicating, WAIT_SECONDS, "PostgreSQL has no synchronous standby")
