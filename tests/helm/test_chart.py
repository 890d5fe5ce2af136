"""Renders the chart with the real Helm and checks its objects."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest
import typer

from ops.config.environment import KNOWN_VARIABLES
from tests.helm import generate
from tests.helm.toolbox import run_helm, toolbox_or_skip
from tests.helm.value_sets import ACCEPTED, REFUSED
from tests.support.chart_values import (
    POD_KINDS,
    Manifest,
    etcd_config,
    job_of,
    manifests_of,
    named_manifest,
    pod_of,
)

CHART = generate.CHART
VERSIONS = ["1.28", "1.32", "1.36"]
pytestmark = pytest.mark.timeout(400)  # the tools may have to be fetched first


@pytest.fixture(scope="module")
def rendered() -> dict[str, Any]:
    toolbox_or_skip()
    sets = {**ACCEPTED, **{name: values for name, (values, _) in REFUSED.items()}}
    response: dict[str, Any] = run_helm(
        {
            "chart": str(CHART),
            "sets": sets,
            "versions": VERSIONS,
            "lint": True,
            "schemas": str(Path(__file__).parent / "schemas"),
        }
    )
    return response


def pods(rendered: dict[str, Any]) -> Iterator[tuple[str, Manifest]]:
    for name in ACCEPTED:
        for thing in manifests_of(rendered, name):
            if thing["kind"] in POD_KINDS:
                yield f"{name}: {thing['metadata']['name']}", pod_of(thing)


def own_containers(pod: Manifest) -> list[Manifest]:
    foreign = {"logs", "before"}  # those that a set of values adds
    everything = [*pod.get("initContainers", []), *pod["containers"]]
    return [container for container in everything if container["name"] not in foreign]


@pytest.mark.parametrize("name", ACCEPTED)
def test_chart_renders_without_lint_warnings(rendered: dict[str, Any], name: str) -> None:
    assert rendered[name]["error"] == ""
    assert rendered[name]["lint"] == []
    assert len(rendered[name]["objects"]) > 8


@pytest.mark.parametrize("name", ACCEPTED)
def test_every_object_is_valid_in_three_versions(rendered: dict[str, Any], name: str) -> None:
    assert rendered[name]["invalid"] == []


@pytest.mark.parametrize("name", REFUSED)
def test_invalid_values_are_rejected_with_a_reason(rendered: dict[str, Any], name: str) -> None:
    assert REFUSED[name][1] in rendered[name]["error"]


def test_names_are_unique_and_objects_stay_in_their_namespace(rendered: dict[str, Any]) -> None:
    for name in ACCEPTED:
        found = [(t["kind"], t["metadata"]["name"]) for t in manifests_of(rendered, name)]
        assert len(found) == len(set(found)), name
        for thing in manifests_of(rendered, name):
            is_namespaced = not thing["kind"].startswith(("ClusterRole", "Bucket"))
            if is_namespaced and "more" not in str(thing["metadata"]):
                assert thing["metadata"]["namespace"] == "clay"


def test_names_leave_room_for_what_kubernetes_appends(rendered: dict[str, Any]) -> None:
    """Kubernetes rejects longer names, either for the object or for the pods that it creates."""
    longest = {"CronJob": 52, "StatefulSet": 52, "Job": 63, "Service": 63}
    for name in ACCEPTED:
        for thing in manifests_of(rendered, name):
            called = thing["metadata"]["name"]
            assert len(called) <= longest.get(thing["kind"], 253), (thing["kind"], called)


def test_no_pod_has_any_privilege(rendered: dict[str, Any]) -> None:
    for name, pod in pods(rendered):
        assert pod["automountServiceAccountToken"] is False, name
        security = pod["securityContext"]
        assert security["runAsNonRoot"] is True
        assert security["runAsUser"] > 0
        assert security["seccompProfile"] == {"type": "RuntimeDefault"}
        assert not {"hostNetwork", "hostPID", "hostIPC"} & set(pod)
        assert all("hostPath" not in volume for volume in pod.get("volumes", []))
        for container in own_containers(pod):
            assert container["securityContext"] == {
                "allowPrivilegeEscalation": False,
                "readOnlyRootFilesystem": True,
                "capabilities": {"drop": ["ALL"]},
            }, name
            assert container["resources"]["requests"], name
            assert container["resources"]["limits"]["memory"], name


def test_no_pod_gets_service_links(rendered: dict[str, Any]) -> None:
    """A service called ostraka would set OSTRAKA_PORT, which the program refuses as unknown."""
    for name, pod in pods(rendered):
        assert pod["enableServiceLinks"] is False, name


def test_only_containers_that_call_kubernetes_have_a_token(rendered: dict[str, Any]) -> None:
    for name, pod in pods(rendered):
        bearers = [
            container["name"]
            for container in own_containers(pod)
            if any(
                "serviceaccount" in mount["mountPath"]
                for mount in container.get("volumeMounts", [])
            )
        ]
        assert set(bearers) <= {"zone", "cluster-key", "secrets", "sidecar"}, name
    (role,) = manifests_of(rendered, "cluster", "ClusterRole")
    assert role["rules"] == [{"apiGroups": [""], "resources": ["nodes"], "verbs": ["get"]}]
    assert manifests_of(rendered, "single", "ClusterRole") == []


def test_services_and_budgets_select_pods_that_exist(rendered: dict[str, Any]) -> None:
    for name in ACCEPTED:
        templates = [
            t["spec"]["template"]["metadata"]["labels"]
            for t in manifests_of(rendered, name)
            if t["kind"] in ("Deployment", "StatefulSet")
        ]
        for thing in manifests_of(rendered, name):
            match thing["kind"]:
                case "Service":
                    wanted = thing["spec"]["selector"]
                case "PodDisruptionBudget":
                    wanted = thing["spec"]["selector"]["matchLabels"]
                case "NetworkPolicy":
                    wanted = thing["spec"]["podSelector"]["matchLabels"]
                case _:
                    continue
            wanted = {key: value for key, value in wanted.items() if "pod-name" not in key}
            hits = [labels for labels in templates if wanted.items() <= labels.items()]
            assert len(hits) == 1, (name, thing["kind"], thing["metadata"]["name"])


def test_ports_that_are_named_exist(rendered: dict[str, Any]) -> None:
    for name in ACCEPTED:
        known = {
            port["name"]
            for thing in manifests_of(rendered, name)
            if thing["kind"] in ("Deployment", "StatefulSet")
            for container in pod_of(thing)["containers"]
            for port in container.get("ports", [])
        }
        for service in manifests_of(rendered, name, "Service"):
            assert {port["targetPort"] for port in service["spec"]["ports"]} <= known
        for policy in manifests_of(rendered, name, "NetworkPolicy"):
            for rule in policy["spec"]["ingress"]:
                assert {port["port"] for port in rule["ports"]} <= known


def test_mounts_have_volumes_and_secrets_exist(rendered: dict[str, Any]) -> None:
    given = {"s3-tls", "root-keys", "velero-s3", "etcd-client", "key", "es", "ec", "node-tls"}
    given |= {"backup-keys", "sessions", "keycloak", "directory", "records-app", "records-ca"}
    for name in ACCEPTED:
        made = {t["metadata"]["name"] for t in manifests_of(rendered, name, "Secret")}
        for role in manifests_of(rendered, name, "Role"):  # the pods create these
            made |= set(role["rules"][0].get("resourceNames", []))
        made |= {t["spec"]["secretName"] for t in manifests_of(rendered, name, "Certificate")}
        for thing in manifests_of(rendered, name):
            if thing["kind"] not in POD_KINDS:
                continue
            pod = pod_of(thing)
            volumes = {volume["name"] for volume in pod.get("volumes", [])}
            claims = thing["spec"].get("volumeClaimTemplates", [])
            volumes |= {claim["metadata"]["name"] for claim in claims}
            for container in own_containers(pod):
                mounts = {mount["name"] for mount in container.get("volumeMounts", [])}
                assert mounts <= volumes, (name, thing["metadata"]["name"])
                for entry in container.get("env", []):
                    key = entry.get("valueFrom", {}).get("secretKeyRef")
                    assert key is None or key["name"] in made | given
            for volume in pod.get("volumes", []):
                if "secret" in volume:
                    assert volume["secret"]["secretName"] in made | given, (name, volume)
                for source in volume.get("projected", {}).get("sources", []):
                    if "secret" in source and not source["secret"].get("optional"):
                        assert source["secret"]["name"] in made | given, (name, source)


def test_provisioning_job_mounts_the_keys_of_its_users(
    rendered: dict[str, Any],
) -> None:
    """Users of different accounts may share a name, and keys come only from Secrets."""
    job = job_of(rendered, "cluster-full", "provision")
    (volume,) = [v for v in pod_of(job)["volumes"] if v["name"] == "users"]
    mounted = {
        item["path"]: source["secret"]["name"]
        for source in volume["projected"]["sources"]
        for item in source["secret"]["items"]
        if item["key"] == "access-key"
    }
    assert mounted == {
        "loki/eyes/access-key": "pots-ostraka-user-loki.eyes",
        "root/eyes/access-key": "pots-ostraka-user-eyes",
        "velero/backup/access-key": "backup-keys",
    }
    (container,) = pod_of(job)["containers"]
    (folder,) = [e["value"] for e in container["env"] if e["name"] == "USERS_FOLDER"]
    assert folder in {mount["mountPath"] for mount in container["volumeMounts"]}
    generated = pod_of(job_of(rendered, "cluster-full", "secrets"))["containers"][0]["args"]
    for called in ("pots-ostraka-user-loki.eyes", "pots-ostraka-user-eyes"):
        assert f"{called}=access-key,secret-key" in generated
    wanted = named_manifest(rendered, "cluster-full", "ConfigMap", "pots-ostraka-scripts")["data"]
    assert json.loads(wanted["wanted.json"])["users"][1]["policies"]["read"]["Statement"]


@pytest.mark.parametrize(
    ("name", "budget"),
    [("cluster", 1), ("cluster-small", 0), ("cluster-wide", 1), ("cluster-wide-one-zone", 3)],
)
def test_the_budget_of_nodes_follows_from_m(
    rendered: dict[str, Any], name: str, budget: int
) -> None:
    prefix = "jar" if name == "cluster-small" else "pots-ostraka"
    found = named_manifest(rendered, name, "PodDisruptionBudget", f"{prefix}-node")
    assert found["spec"]["maxUnavailable"] == budget
    assert ("no node may be offline" in rendered[name]["notes"]) == (budget == 0)


def test_etcd_never_loses_its_quorum_to_a_drain(rendered: dict[str, Any]) -> None:
    for name, prefix, away in (
        ("cluster", "pots-ostraka", 1), ("cluster-full", "pots-ostraka", 2), ("cluster-small", "jar", 0)
    ):  # fmt: skip
        budget = named_manifest(rendered, name, "PodDisruptionBudget", f"{prefix}-etcd")
        assert budget["spec"]["maxUnavailable"] == away
        etcd = named_manifest(rendered, name, "StatefulSet", f"{prefix}-etcd")
        scripts = named_manifest(rendered, name, "ConfigMap", f"{prefix}-scripts")["data"]
        assert int(scripts["etcd-members"]) == etcd["spec"]["replicas"] == 2 * away + 1
        ready = [c["readinessProbe"] for c in pod_of(etcd)["containers"][:2]]
        assert ready[1]["exec"]["command"][-1] == pod_of(etcd)["containers"][1]["args"][1]


def test_pods_are_spread_over_hosts_and_zones(rendered: dict[str, Any]) -> None:
    for thing in manifests_of(rendered, "cluster"):
        if thing["kind"] in ("Deployment", "StatefulSet"):
            constraints = pod_of(thing)["topologySpreadConstraints"]
            assert [c["topologyKey"] for c in constraints] == [
                "kubernetes.io/hostname", "topology.kubernetes.io/zone",
            ]  # fmt: skip
            labels = thing["spec"]["selector"]["matchLabels"]
            assert all(c["labelSelector"]["matchLabels"] == labels for c in constraints)
    node = pod_of(named_manifest(rendered, "cluster", "StatefulSet", "pots-ostraka-node"))
    assert node["topologySpreadConstraints"][0]["whenUnsatisfiable"] == "DoNotSchedule"


@pytest.mark.parametrize("name", ["single", "cluster"])
def test_readiness_and_liveness_use_separate_probes(rendered: dict[str, Any], name: str) -> None:
    kind, component = ("StatefulSet", "store") if name == "single" else ("Deployment", "gateway")
    pod = pod_of(named_manifest(rendered, name, kind, f"pots-ostraka-{component}"))
    container = pod["containers"][0]
    assert container["readinessProbe"]["httpGet"]["path"] == "/health/ready"
    assert container["livenessProbe"]["httpGet"]["path"] == "/health/live"
    startup = container["startupProbe"]
    assert startup["periodSeconds"] * startup["failureThreshold"] >= 300
    if name == "single":
        slept = int(container["lifecycle"]["preStop"]["exec"]["command"][1])
    else:
        slept = int(container["args"][container["args"].index("--leave-wait") + 1])
    assert pod["terminationGracePeriodSeconds"] > slept + 30, "workers drain for up to 30 s"


def test_a_store_is_not_restarted_while_it_opens_its_metadata(rendered: dict[str, Any]) -> None:
    """The admin port does not respond until the metadata is open. Upgrading or rebuilding millions
    of records takes long, and a restart would begin again.
    """
    store = pod_of(named_manifest(rendered, "single", "StatefulSet", "pots-ostraka-store"))[
        "containers"
    ][0]
    startup = store["startupProbe"]
    assert startup["periodSeconds"] * startup["failureThreshold"] >= 24 * 3600
    image = (CHART.parents[1] / "Dockerfile").read_text()
    assert "HEALTHCHECK --interval=10s --timeout=5s --start-period=24h" in image


def test_a_job_that_runs_something_else_has_another_name(rendered: dict[str, Any]) -> None:
    """Jobs are immutable, and Argo CD renders every upgrade as the first revision."""
    first, second = (
        next(
            job
            for job in manifests_of(rendered, name, "Job")
            if "-init-" in job["metadata"]["name"]
        )
        for name in ("cluster", "cluster-wide")
    )
    assert first["spec"]["template"] != second["spec"]["template"]
    assert first["metadata"]["name"] != second["metadata"]["name"]
    assert first["metadata"]["name"].startswith("pots-ostraka-init-1-")


def test_only_hook_jobs_are_deleted_automatically(rendered: dict[str, Any]) -> None:
    """Argo CD would report the release as out of sync once a job was gone."""
    for name in ACCEPTED:
        for job in manifests_of(rendered, name, "Job"):
            is_hook = "helm.sh/hook" in job["metadata"].get("annotations", {})
            assert ("ttlSecondsAfterFinished" in job["spec"]) == is_hook, job["metadata"]["name"]


def test_etcd_snapshot_job_may_ask_every_member(rendered: dict[str, Any]) -> None:
    pod = pod_of(named_manifest(rendered, "cluster", "CronJob", "pots-ostraka-etcd-snapshots"))
    members = [f"http://pots-ostraka-etcd-{n}.pots-ostraka-etcd.clay.svc:2379" for n in range(3)]
    assert pod["containers"][0]["args"] == ["/snapshots", "48", *members]


def test_probes_use_tls_when_tls_is_enabled(rendered: dict[str, Any]) -> None:
    """The admin port uses the same certificate as the S3 port."""
    for name, kind, called in (
        ("single-secured", "StatefulSet", "pots-ostraka-store"),
        ("cluster-full", "Deployment", "pots-ostraka-gateway"),
    ):
        thing = named_manifest(rendered, name, kind, called)
        (container,) = [c for c in pod_of(thing)["containers"] if c["name"] in ("store", "gateway")]
        for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
            assert container[probe]["httpGet"]["scheme"] == "HTTPS"
        annotations = thing["spec"]["template"]["metadata"]["annotations"]
        assert annotations["prometheus.io/scheme"] == "https"
    monitors = {
        m["metadata"]["name"]: m for m in manifests_of(rendered, "cluster-full", "ServiceMonitor")
    }
    assert set(monitors) == {
        "pots-ostraka",
        "pots-ostraka-keeper",
        "pots-ostraka-node",
        "pots-ostraka-etcd",
    }
    assert "scheme" not in monitors["pots-ostraka-node"]["spec"]["endpoints"][0]
    (endpoint,) = monitors["pots-ostraka"]["spec"]["endpoints"]
    assert endpoint["scheme"] == "https"
    names = named_manifest(rendered, "cluster-full", "Certificate", "pots-ostraka-tls")["spec"][
        "dnsNames"
    ]
    assert endpoint["tlsConfig"]["serverName"] in names
    (job,) = [
        j
        for j in manifests_of(rendered, "cluster-full", "Job")
        if "provision" in str(j["metadata"])
    ]
    environment = {e["name"]: e.get("value") for e in pod_of(job)["containers"][0]["env"]}
    for where in ("S3_ENDPOINT", "ADMIN_ENDPOINT"):
        scheme, _, rest = environment[where].partition("://")
        assert scheme == "https"
        assert rest.partition(":")[0] in names
    plain = pod_of(named_manifest(rendered, "single", "StatefulSet", "pots-ostraka-store"))[
        "containers"
    ][0]
    assert plain["readinessProbe"]["httpGet"]["scheme"] == "HTTP"


def test_nodes_are_probed_and_scraped_on_their_admin_port(rendered: dict[str, Any]) -> None:
    """A node is ready once it has registered. Its address must be published before that."""
    node = named_manifest(rendered, "cluster-full", "StatefulSet", "pots-ostraka-node")
    (container,) = [c for c in pod_of(node)["containers"] if c["name"] == "node"]
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}
    args = container["args"]
    assert args[args.index("--admin-port") + 1] == str(ports["admin"])
    assert args[args.index("--bind") + 1] == "0.0.0.0"
    for probe, path in (
        ("startupProbe", "/health/live"),
        ("livenessProbe", "/health/live"),
        ("readinessProbe", "/health/ready?settled=true"),
    ):
        assert container[probe]["httpGet"] == {"path": path, "port": "admin"}
    annotations = node["spec"]["template"]["metadata"]["annotations"]
    assert annotations["prometheus.io/port"] == str(ports["admin"])
    assert "prometheus.io/scheme" not in annotations
    service = named_manifest(rendered, "cluster-full", "Service", "pots-ostraka-node")["spec"]
    assert {port["targetPort"] for port in service["ports"]} == {"node", "admin"}
    assert service["publishNotReadyAddresses"] is True


def test_every_drive_is_a_claim_of_its_own(rendered: dict[str, Any]) -> None:
    for name, called, drives in (
        ("single", "pots-ostraka-store", 6), ("single-secured", "pots-ostraka-store", 12),
        ("cluster-full", "pots-ostraka-node", 12),
    ):  # fmt: skip
        thing = named_manifest(rendered, name, "StatefulSet", called)
        claims = [claim["metadata"]["name"] for claim in thing["spec"]["volumeClaimTemplates"]]
        (container,) = [c for c in pod_of(thing)["containers"] if c["name"] in ("store", "node")]
        paths = {mount["name"]: mount["mountPath"] for mount in container["volumeMounts"]}
        given = [
            container["args"][at + 1]
            for at, argument in enumerate(container["args"])
            if argument == "--drive"
        ]
        assert given == [f"/drives/{number}" for number in range(1, drives + 1)]
        assert [paths[f"drive{number}"] for number in range(1, drives + 1)] == given
        assert len([claim for claim in claims if claim.startswith("drive")]) == drives


def test_autoscaling_replaces_the_count_of_replicas(rendered: dict[str, Any]) -> None:
    (scaler,) = manifests_of(rendered, "cluster-full", "HorizontalPodAutoscaler")
    gateway = named_manifest(rendered, "cluster-full", "Deployment", "pots-ostraka-gateway")
    assert scaler["spec"]["scaleTargetRef"]["name"] == gateway["metadata"]["name"]
    assert "replicas" not in gateway["spec"]
    assert manifests_of(rendered, "cluster", "HorizontalPodAutoscaler") == []


def test_etcd_with_tls_trusts_nobody_without_a_certificate(rendered: dict[str, Any]) -> None:
    etcd = pod_of(named_manifest(rendered, "cluster-full", "StatefulSet", "pots-ostraka-etcd"))
    config = etcd_config(etcd)
    for side in ("client", "peer"):
        assert config[f"{side}-transport-security"]["client-cert-auth"] is True
    assert [key for key, value in config.items() if "http://" in str(value)] == [
        "listen-metrics-urls"
    ]
    for component in ("gateway", "keeper"):
        pod = pod_of(
            named_manifest(rendered, "cluster-full", "Deployment", f"pots-ostraka-{component}")
        )
        container = pod["containers"][0]
        named = {entry["name"]: entry.get("value", "") for entry in container["env"]}
        (mounted,) = [m["mountPath"] for m in container["volumeMounts"] if m["name"] == "etcd-tls"]
        for variable, file in (("CA", "ca.crt"), ("CERT", "tls.crt"), ("KEY", "tls.key")):
            assert named[f"OSTRAKA_ETCD_{variable}"] == f"{mounted}/{file}"
    assert "etcd runs without TLS" in rendered["cluster"]["notes"]
    assert "etcd runs without TLS" not in rendered["cluster-full"]["notes"]


def test_only_nodes_hold_the_private_key_of_nodes(rendered: dict[str, Any]) -> None:
    for name in ("cluster-full", "cluster-external-etcd"):
        node = pod_of(named_manifest(rendered, name, "StatefulSet", "pots-ostraka-node"))
        arguments = node["containers"][0]["args"]
        assert {"--tls-cert", "--tls-key", "--wire-only"} <= set(arguments)
        for component in ("gateway", "keeper"):
            pod = pod_of(named_manifest(rendered, name, "Deployment", f"pots-ostraka-{component}"))
            (authority,) = [v for v in pod["volumes"] if v["name"] == "node-ca"]
            source = authority["projected"]["sources"][0]
            assert source["secret"]["items"] == [{"key": "ca.crt", "path": "ca.crt"}]
            assert "node-tls" not in {volume["name"] for volume in pod["volumes"]}
            names = {entry["name"] for entry in pod["containers"][0]["env"]}
            assert "OSTRAKA_NODE_CA" in names
    certificate = named_manifest(rendered, "cluster-full", "Certificate", "pots-ostraka-node-tls")
    advertised = "x.pots-ostraka-node.clay.svc"
    assert certificate["spec"]["dnsNames"] == ["*." + advertised.partition(".")[2]]
    node = pod_of(named_manifest(rendered, "cluster-full", "StatefulSet", "pots-ostraka-node"))
    assert f"$(POD_NAME){advertised[1:]}" in node["containers"][0]["args"]


def test_websites_have_a_port_a_service_and_a_route_of_their_own(rendered: dict[str, Any]) -> None:
    """None of these objects exists unless websites are enabled."""
    for name, kind, component, routed in (
        ("single-secured", "StatefulSet", "store", "Ingress"),
        ("cluster-full", "Deployment", "gateway", "HTTPRoute"),
    ):
        pod = pod_of(named_manifest(rendered, name, kind, f"pots-ostraka-{component}"))
        (container,) = [c for c in pod["containers"] if c["name"] == component]
        (port,) = [p["containerPort"] for p in container["ports"] if p["name"] == "websites"]
        args = container["args"]
        assert args[args.index("--website-port") + 1] == str(port)
        service = named_manifest(rendered, name, "Service", "pots-ostraka-websites")["spec"][
            "ports"
        ]
        assert [(p["targetPort"], p["appProtocol"]) for p in service] == [("websites", "https")]
        route = named_manifest(rendered, name, routed, "pots-ostraka-websites")
        assert "'name': 'pots-ostraka-websites'" in str(route["spec"])
        policy = named_manifest(rendered, name, "NetworkPolicy", f"pots-ostraka-{component}")
        (rule,) = [r for r in policy["spec"]["ingress"] if r["ports"][0]["port"] == "websites"]
        peers = ACCEPTED[name].get("networkPolicy", {}).get("websitesFrom")
        assert rule.get("from") == peers
    assert "website" not in str(rendered["single"]["objects"]).lower()
    assert "website" not in str(rendered["cluster"]["objects"]).lower()


def test_console_runs_in_the_store_or_as_a_deployment(rendered: dict[str, Any]) -> None:
    """None of these objects exists unless the console is enabled."""
    for name, kind, called, container_name in (
        ("single-secured", "StatefulSet", "pots-ostraka-store", "store"),
        ("cluster-full", "Deployment", "pots-ostraka-console", "console"),
    ):
        thing = named_manifest(rendered, name, kind, called)
        (container,) = [c for c in pod_of(thing)["containers"] if c["name"] == container_name]
        (port,) = [p["containerPort"] for p in container["ports"] if p["name"] == "console"]
        args = container["args"]
        option = "--console-port" if name == "single-secured" else "--port"
        assert args[args.index(option) + 1] == str(port)
        assert args[args.index("--public-endpoint") + 1].endswith("://s3.example.org")
        service = named_manifest(rendered, name, "Service", "pots-ostraka-console")["spec"]
        labels = thing["spec"]["template"]["metadata"]["labels"]
        assert service["selector"].items() <= labels.items()
        assert [(p["targetPort"], p["appProtocol"]) for p in service["ports"]] == [
            ("console", "https")
        ]
        routed = "Ingress" if name == "single-secured" else "HTTPRoute"
        route = named_manifest(rendered, name, routed, "pots-ostraka-console")
        assert "'name': 'pots-ostraka-console'" in str(route["spec"])
        policy = named_manifest(rendered, name, "NetworkPolicy", called)
        (rule,) = [r for r in policy["spec"]["ingress"] if r["ports"][0]["port"] == "console"]
        assert rule.get("from") == ACCEPTED[name].get("networkPolicy", {}).get("consoleFrom")
    for name in ("single", "cluster"):
        assert "console" not in str(rendered[name]["objects"]).lower()


def test_people_sign_in_to_the_console_with_a_provider(rendered: dict[str, Any]) -> None:
    for name, kind, called in (
        ("single-secured", "StatefulSet", "pots-ostraka-store"),
        ("cluster-external-etcd", "Deployment", "pots-ostraka-console"),
    ):
        pod = pod_of(named_manifest(rendered, name, kind, called))
        container = pod["containers"][0]
        file = container["args"][container["args"].index("--sign-in") + 1]
        (mount,) = [m for m in container["volumeMounts"] if file.startswith(f"{m['mountPath']}/")]
        (volume,) = [v for v in pod["volumes"] if v["name"] == mount["name"]]
        assert volume["secret"]["secretName"] == "keycloak"


def test_a_console_of_its_own_holds_no_key_of_the_store(rendered: dict[str, Any]) -> None:
    """The console signs requests with the user's credentials, and network policies let it
    through.
    """
    thing = named_manifest(rendered, "cluster-full", "Deployment", "pots-ostraka-console")
    pod = pod_of(thing)
    secrets = {volume["secret"]["secretName"] for volume in pod["volumes"]}
    assert secrets == {"pots-ostraka-console", "pots-ostraka-tls"}
    (container,) = pod["containers"]
    assert [entry["name"] for entry in container["env"]] == ["POD_ADDRESSES", "SSL_CERT_FILE"]
    for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
        probed = {"path": "/health/live", "port": "console", "scheme": "HTTPS"}
        assert container[probe]["httpGet"] == probed
    names = named_manifest(rendered, "cluster-full", "Certificate", "pots-ostraka-tls")["spec"][
        "dnsNames"
    ]
    for option in ("--endpoint", "--admin-url"):
        address = container["args"][container["args"].index(option) + 1]
        assert urlsplit(address).hostname in names
    gateway = named_manifest(rendered, "cluster-full", "NetworkPolicy", "pots-ostraka-gateway")[
        "spec"
    ]
    selector = {"podSelector": {"matchLabels": thing["spec"]["selector"]["matchLabels"]}}
    assert selector in gateway["ingress"][0]["from"]


def test_network_policy_admits_the_chart_jobs(rendered: dict[str, Any]) -> None:
    gateway = named_manifest(rendered, "cluster-full", "NetworkPolicy", "pots-ostraka-gateway")[
        "spec"
    ]
    let_in = [peer["podSelector"]["matchLabels"] for peer in gateway["ingress"][0]["from"]
              if "podSelector" in peer]  # fmt: skip
    job = job_of(rendered, "cluster-full", "provision")
    labels = job["spec"]["template"]["metadata"]["labels"]
    assert any(wanted.items() <= labels.items() for wanted in let_in)


def test_ingress_is_annotated_for_a_tls_backend(rendered: dict[str, Any]) -> None:
    for name in ("single-secured", "cluster-full"):
        for ingress in manifests_of(rendered, name, "Ingress"):
            annotations = ingress["metadata"]["annotations"]
            assert annotations["nginx.ingress.kubernetes.io/backend-protocol"] == "HTTPS"
    assert manifests_of(rendered, "single-secured", "Ingress")


def test_the_admin_port_is_behind_no_ingress(rendered: dict[str, Any]) -> None:
    for thing in manifests_of(rendered, "cluster-full"):
        if thing["kind"] in ("Ingress", "HTTPRoute"):
            assert "admin" not in str(thing["spec"])
    policy = named_manifest(rendered, "cluster-full", "NetworkPolicy", "pots-ostraka-gateway")
    admin = policy["spec"]["ingress"][-1]
    assert [port["port"] for port in admin["ports"]] == ["admin"]
    assert {} not in admin["from"]


def test_the_notes_name_secrets_and_services_that_exist(rendered: dict[str, Any]) -> None:
    for name in ACCEPTED:
        notes = rendered[name]["notes"]
        prefix = ACCEPTED[name].get("fullnameOverride", "pots-ostraka")
        assert f"service/{prefix} " in notes
        wanted = "root-keys" if "rootCredentials" in ACCEPTED[name] else f"{prefix}-root"
        assert f" {wanted} --ignore-not-found " in notes
        assert "<no value>" not in notes


def command_of(*path: str) -> Any:
    """Return the click command with this path, or None if there is none."""
    from ops.cli.admin.main import admin
    from ops.cli.main import build_app

    found: Any = typer.main.get_command(admin if path[0] == "admin" else build_app())
    for name in path[1:] if path[0] == "admin" else path:
        found = found.commands.get(name)
        if found is None:
            return None
    return found


@pytest.mark.parametrize(
    "role",
    ["store", "gateway", "node", "keeper", "init", "finish", "console", "cosi", "maintenance"],
)
def test_the_arguments_of_every_container_are_understood(
    rendered: dict[str, Any], role: str
) -> None:
    """The arguments are checked with the program's own parser."""
    paths = {
        "store": "serve",
        "init": "admin init",
        "finish": "admin upgrade finish",
        "maintenance": "maintain-etcd",
    }
    path = paths.get(role, role).split()
    command = command_of(*path)
    assert command is not None, f"the chart runs `ostraka {' '.join(path)}`, which does not exist"
    seen = 0
    for name in ACCEPTED:
        for thing in manifests_of(rendered, name):
            if thing["kind"] not in ("Deployment", "StatefulSet", "Job"):
                continue
            for container in pod_of(thing)["containers"]:
                if container["name"] != role:
                    continue
                assert container["args"][: len(path)] == list(path)
                arguments = container["args"][len(path) :]
                if role == "node" and "command" in container:
                    assert '"$@" --zone "$(cat' in container["command"][2]
                    arguments += ["--zone", "cellar"]
                command.make_context(path[-1], arguments)
                seen += 1
    assert seen >= 2


def test_the_program_knows_every_variable_that_it_is_given(rendered: dict[str, Any]) -> None:
    """The program rejects unknown variables with the prefix OSTRAKA_."""
    for name, pod in pods(rendered):
        for container in own_containers(pod):
            for entry in container.get("env", []):
                known = not entry["name"].startswith("OSTRAKA_") or entry["name"] in KNOWN_VARIABLES
                assert known, (name, entry["name"])


def test_generated_files_are_fresh() -> None:
    for path, content in generate.generated().items():
        assert path.read_text() == content, f"run `python -m tests.helm.generate` for {path.name}"


def test_every_value_is_documented_and_used() -> None:
    documented = {value.name for value in generate.values()}
    used = "\n".join(
        path.read_text() for path in (CHART / "templates").rglob("*") if path.is_file()
    )
    for name in documented:
        top, _, rest = name.partition(".")
        assert top in used
        assert not rest or rest.rpartition(".")[2] in used, name

    def leaves(prefix: str, node: dict[str, Any]) -> Iterator[str]:
        for key, value in node["properties"].items():
            if value.get("properties"):
                yield from leaves(f"{prefix}{key}.", value)
            else:
                yield f"{prefix}{key}"

    schema = generate.schema()
    undocumented = {
        leaf
        for leaf in leaves("", schema)
        if leaf not in documented and leaf.rpartition(".")[0] not in documented and leaf != "global"
    }
    assert undocumented == set()
