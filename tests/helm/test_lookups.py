"""Tests how the chart reacts to objects that already run, which it finds with `lookup`."""

import http.server
import json
import threading
from typing import Any, ClassVar

import yaml  # type: ignore[import-untyped]

from tests.helm.generate import CHART
from tests.helm.toolbox import run_live, toolbox_or_skip

OF_HELM = {"meta.helm.sh/release-name": "pots"}
KEPT = {"helm.sh/resource-policy": "keep"}


class Running(http.server.BaseHTTPRequestHandler):
    """A fake Kubernetes API with three etcd members, eight nodes, five gateways and an unready
    store.
    """

    NAMES = "/apis/apps/v1/namespaces/clay"
    ANSWERS: ClassVar[dict[str, Any]] = {
        "/version": {"major": "1", "minor": "32", "gitVersion": "v1.32.0"},
        "/api": {"versions": ["v1"]},
        "/apis": {
            "groups": [{"name": "apps", "versions": [{"groupVersion": "apps/v1", "version": "v1"}]}]
        },
        "/api/v1": {
            "groupVersion": "v1",
            "resources": [
                {"name": name, "kind": kind, "namespaced": name != "nodes", "verbs": ["get"]}
                for name, kind in (
                    ("secrets", "Secret"), ("persistentvolumeclaims", "PersistentVolumeClaim"),
                    ("pods", "Pod"), ("nodes", "Node"),
                )
            ],
        },
        "/apis/apps/v1": {
            "groupVersion": "apps/v1",
            "resources": [
                {"name": name, "kind": kind, "namespaced": True, "verbs": ["get"]}
                for name, kind in (("statefulsets", "StatefulSet"), ("deployments", "Deployment"))
            ],
        },
        **{
            f"/api/v1/namespaces/clay/persistentvolumeclaims/{name}-etcd-snapshots": {
                "kind": "PersistentVolumeClaim", "apiVersion": "v1", "status": {"phase": phase},
            }
            for name, phase in (("urn", "Pending"), ("pots-ostraka", "Bound"))
        },
        f"{NAMES}/statefulsets/pots-ostraka-etcd": {
            "kind": "StatefulSet", "apiVersion": "apps/v1", "spec": {"replicas": 3},
        },
        f"{NAMES}/statefulsets/mug-etcd": {
            "kind": "StatefulSet", "apiVersion": "apps/v1", "spec": {"replicas": 5},
        },
        **{
            f"/api/v1/namespaces/clay/pods/mug-etcd-{number}": {
                "kind": "Pod", "apiVersion": "v1",
                "status": {"containerStatuses": [{"name": "etcd", **status}]},
            }
            for number, status in enumerate(
                (
                    {"ready": False, "state": {"running": {"startedAt": "2026-01-01T00:00:00Z"}}},
                    {"ready": False, "state": {"terminated": {"exitCode": 0}}},
                    {"ready": False, "state": {"terminated": {"exitCode": 0}}},
                    {"ready": False, "lastState": {"terminated": {"exitCode": 0}}},
                ),
                start=1,
            )
        },
        f"{NAMES}/statefulsets/pots-ostraka-node": {
            "kind": "StatefulSet", "apiVersion": "apps/v1", "spec": {"replicas": 8},
            "metadata": {"name": "pots-ostraka-node"},
        },
        f"{NAMES}/statefulsets/urn-etcd": {
            "kind": "StatefulSet", "apiVersion": "apps/v1",
            "spec": {"replicas": 3, "template": {"mountPath": "/etc/etcd/tls"}},
        },
        f"{NAMES}/statefulsets/jar-store": {
            "kind": "StatefulSet", "apiVersion": "apps/v1", "spec": {"replicas": 1},
            "metadata": {"name": "jar-store"}, "status": {"replicas": 1},
        },
        "/apis/apps/v1/namespaces/empty/statefulsets": {
            "kind": "StatefulSetList", "apiVersion": "apps/v1", "items": [],
        },
        "/apis/apps/v1/namespaces/kiln/statefulsets": {
            "kind": "StatefulSetList", "apiVersion": "apps/v1",
            "items": [
                {
                    "kind": "StatefulSet", "apiVersion": "apps/v1",
                    "metadata": {
                        "name": name,
                        "labels": {
                            "app.kubernetes.io/instance": release,
                            "app.kubernetes.io/component": component,
                            "helm.sh/chart": "ostraka-0.1.0",
                        },
                    },
                }
                for name, release, component in (
                    ("bowl-etcd", "pots", "etcd"), ("bowl-node", "pots", "node"),
                    ("pans-ostraka-store", "pans", "store"),
                )
            ],
        },
        **{
            f"/api/v1/namespaces/clay/secrets/{name}": {
                "kind": "Secret", "apiVersion": "v1", "metadata": {"annotations": annotations},
                "data": dict.fromkeys(keys, "b2xk"),
            }
            for release, kept in (("old", OF_HELM | KEPT), ("new", KEPT))
            for name, keys, annotations in (
                (f"{release}-root", ("access-key", "secret-key"), kept),
                (f"{release}-cluster-key", ("cluster.key",), kept),
                (f"{release}-console", ("session.key",), OF_HELM if release == "old" else kept),
            )
        },
        "/api/v1/nodes": {
            "kind": "NodeList", "apiVersion": "v1",
            "items": [
                {"kind": "Node", "metadata": {"labels": {"pool": pool}}, "spec": {"taints": taints}}
                for pool, taints in (
                    *[("a", [])] * 3, ("b", []), ("b", [{"key": "control", "effect": "NoSchedule"}]),
                )
            ],
        },
        **{
            f"/apis/apps/v1/namespaces/clay/statefulsets/{name}-node": {
                "kind": "StatefulSet", "apiVersion": "apps/v1", "metadata": {"name": f"{name}-node"},
                "spec": {"replicas": 3, "template": {"spec": {"topologySpreadConstraints": [spread]}}},
            }
            for name, spread in (("crowded", {"maxSkew": 1}), ("waiting", {"minDomains": 3}))
        },
        **{
            f"/api/v1/namespaces/clay/pods/{name}-node-{number}": {
                "kind": "Pod", "apiVersion": "v1", "spec": {"nodeName": machine},
            }
            for name, machines in (("crowded", "aab"), ("waiting", ("a", "b", "")))
            for number, machine in enumerate(machines)
        },
        f"{NAMES}/deployments/pots-ostraka-gateway": {
            "kind": "Deployment", "apiVersion": "apps/v1", "spec": {"replicas": 5},
        },
    }  # fmt: skip

    def do_GET(self) -> None:
        found = self.ANSWERS.get(self.path.partition("?")[0])
        absent = {"kind": "Status", "status": "Failure", "reason": "NotFound", "code": 404}
        body = json.dumps(found or absent).encode()
        self.send_response(200 if found else 404)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: Any) -> None: ...


def helm_messages(*sets: dict[str, Any], namespace: str = "clay") -> list[str]:
    """Return Helm's message for each set of values. Nothing is installed."""
    toolbox_or_skip()
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Running)
    threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
    address = f"http://127.0.0.1:{server.server_address[1]}"
    config = {
        "apiVersion": "v1", "kind": "Config", "current-context": "live",
        "clusters": [{"name": "live", "cluster": {"server": address}}],
        "users": [{"name": "admin", "user": {}}],
        "contexts": [{"name": "live", "context": {"cluster": "live", "user": "admin"}}],
    }  # fmt: skip
    steps = [
        {
            "do": "install", "namespace": namespace, "dry_run": True,
            "values": {"mode": "cluster", "node": {"replicas": 8}, **values},
        }
        for values in sets
    ]  # fmt: skip
    response = run_live({"chart": str(CHART), "kubeconfig": json.dumps(config), "steps": steps})
    server.shutdown()
    server.server_close()
    return [step["error"] for step in response]


def test_upgrade_keeps_running_members_and_gateways() -> None:
    """etcd pods are not removed while they are members, and enabling autoscaling keeps the gateway
    count.
    """
    show = ['{{ fail (printf "%s gateways" (include "ostraka.gatewayReplicas" .)) }}']
    fewer, same, more, kept, raised, fixed = helm_messages(
        *({"etcd": {"replicas": count}} for count in (1, 3, 5)),
        {"gateway": {"autoscaling": {"enabled": True}}, "extraObjects": show},
        {"gateway": {"autoscaling": {"enabled": True, "minReplicas": 6}}, "extraObjects": show},
        {"extraObjects": show},
    )
    assert "etcd.replicas is 1, but 3 members are running" in fewer
    for error in (same, more):
        assert "openapi" in error, "the chart is rendered; only then is more of Kubernetes needed"
    assert "5 gateways" in kept
    assert "6 gateways" in raised
    assert "2 gateways" in fixed


def test_etcd_shrinks_by_the_pods_whose_members_have_exited() -> None:
    three, one = helm_messages(
        *({"fullnameOverride": "mug", "etcd": {"replicas": count}} for count in (3, 1))
    )
    assert "openapi" in three
    assert "etcd.replicas is 1, but 5 members are running" in one


def test_upgrade_without_previous_values_is_rejected() -> None:
    """An upgrade with only `--set` reverts to the defaults, which would replace the store with an
    empty one.
    """
    single, renamed, same = helm_messages(
        {"mode": "single", "fullnameOverride": "bowl"}, {}, {"fullnameOverride": "bowl"},
        namespace="kiln",
    )  # fmt: skip
    assert "bowl-node holds data and would be replaced by bowl-store" in single
    assert "bowl-node holds data and would be replaced by pots-ostraka-node" in renamed
    assert "openapi" in same
    (fewer,) = helm_messages({"node": {"replicas": 6}})
    assert "openapi" in fewer, "nodes that were emptied may go"


def test_the_volume_for_snapshots_is_made_at_once() -> None:
    """Many storage classes bind a volume only once a pod uses it, and `helm install --wait` waits
    for that.
    """
    show = ['{{ fail (include "ostraka.snapshotsClaim" . | default "nothing") }}']
    absent, pending, bound = helm_messages(
        *(
            {"fullnameOverride": name, "etcd": {"tls": {"enabled": True}}, "extraObjects": show}
            for name in ("jar-of-snapshots", "urn", "pots-ostraka")
        )
    )
    assert "claimName: jar-of-snapshots-etcd-snapshots" in absent
    assert "claimName: urn-etcd-snapshots" in pending
    assert "nothing" in bound


def test_etcd_keeps_its_tls() -> None:
    plain, secure = helm_messages(
        *({"fullnameOverride": "urn", "etcd": {"tls": {"enabled": on}}} for on in (False, True))
    )
    assert "etcd runs with TLS" in plain
    assert "openapi" in secure


def test_upgrade_of_a_stuck_store_advises_deleting_its_pod() -> None:
    show = ['{{ fail (include "ostraka.stuckStore" . | default "nothing") }}']
    stuck, absent = helm_messages(
        *(
            {"mode": "single", "fullnameOverride": name, "extraObjects": show}
            for name in ("jar", "urn")
        )
    )
    assert "kubectl -n clay delete pod jar-store-0" in stuck
    assert "nothing" in absent


def show_secrets(name: str, helm_version: str) -> dict[str, Any]:
    """Return values whose error message has secrets.yaml, as this version of Helm renders it."""
    capabilities = f'dict "HelmVersion" (dict "Version" "{helm_version}")'
    context = f'set (omit . "Capabilities") "Capabilities" ({capabilities})'
    show = f'{{{{ include "ostraka/templates/secrets.yaml" ({context}) | toJson | fail }}}}'
    return {"fullnameOverride": name, "console": {"enabled": True}, "extraObjects": [show]}


def test_secrets_of_older_charts_stay_listed_only_where_helm_needs_that() -> None:
    """A listed value would undo a rotation at a rollback. Complete Secrets need no job or role."""
    messages = helm_messages(
        show_secrets("old", "v3.14.0"),
        show_secrets("old", "v4.2.0"),
        show_secrets("new", "v3.14.0"),
    )
    helm3, helm4, generated = (
        {
            thing["metadata"]["name"]: set(thing["data"].values())
            for thing in yaml.safe_load_all(json.loads(message[message.index('): "') + 3 :]))
        }
        for message in messages
    )
    assert helm3 == {f"old-{name}": {"b2xk"} for name in ("root", "cluster-key", "console")}
    assert helm4 == {"old-console": {"b2xk"}}, "Helm would delete it, because it is not marked"
    assert generated == {}


def test_helm_gives_its_hooks_fixed_names() -> None:
    """Scripts use these names with `kubectl logs` and `kubectl wait`."""
    files = {"provisioning.yaml": "provision", "tests/round-trip.yaml": "test"}
    messages = helm_messages(
        *(
            {
                "provisioning": {"enabled": True},
                "extraObjects": [
                    f'{{{{ (include "ostraka/templates/{file}" . | fromYaml).metadata.name | fail }}}}'
                ],
            }
            for file in files
        ),
        namespace="empty",
    )
    for suffix, message in zip(files.values(), messages, strict=True):
        assert message.endswith(f"pots-ostraka-{suffix}"), message


def test_pods_wait_only_for_machines_that_the_cluster_has_had() -> None:
    show = [
        '{{ fail (printf "<%s>" (include "ostraka.minDomains" (list $ "node" .Values.node))) }}'
    ]
    cases: Any = (
        ("fresh", {}, "<4>"),
        ("fresh", {"tolerations": [{"key": "control", "operator": "Exists"}]}, "<5>"),
        ("fresh", {"nodeSelector": {"pool": "b"}}, "<>"),
        ("fresh", {"replicas": 3}, "<3>"),
        ("crowded", {}, "<2>"),
        ("waiting", {}, "<3>"),
        ("waiting", {"machines": 2}, "<2>"),
    )
    messages = helm_messages(
        *({"fullnameOverride": name, "node": node, "extraObjects": show} for name, node, _ in cases)
    )
    for case, message in zip(cases, messages, strict=True):
        assert message.endswith(case[2]), (case, message)
