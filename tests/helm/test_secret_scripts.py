"""Runs the scripts that call Kubernetes against a fake API server."""

import base64
import http.server
import json
import os
import ssl
import subprocess
import sys
import threading
from pathlib import Path
from typing import Any

import pytest

from placement.key_chain import encode_keys
from storage_node.formats.identity import IDENTITY_NAME
from tests.helm.generate import CHART
from tests.support.etcd_operator import write_certificates
from tests.support.waiting import eventually

LAST_APPLIED = "kubectl.kubernetes.io/last-applied-configuration"
METADATA = {"labels": {"release": "pots"}, "annotations": {"helm.sh/resource-policy": "keep"}}
STRICT = """
import ssl
made = ssl.create_default_context
def create(*arguments, **options):
    context = made(*arguments, **options)
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    return context
ssl.create_default_context = create
"""


def merge(old, patch):
    if not isinstance(patch, dict):
        return patch
    merged = (old or {}) | {key: merge((old or {}).get(key), new) for key, new in patch.items()}
    return {key: value for key, value in merged.items() if value is not None}


class Handler(http.server.BaseHTTPRequestHandler):
    server: Kubernetes

    def respond(self, status, body=None):
        self.send_response(status)
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())

    def do_GET(self):
        assert self.headers["Authorization"] == "Bearer token-of-the-pod"
        kind, name = self.path.split("/")[-2:]
        self.server.reads += 1
        if kind == "nodes":
            labels = {"topology.kubernetes.io/zone": "cellar"} if name == "n1" else {}
            self.respond(200, {"metadata": {"labels": labels}})
        elif name == "forbidden":
            self.respond(403)
        else:
            found = self.server.secrets.get(name)
            self.server.secrets |= self.server.after_next_read
            self.server.after_next_read = {}
            self.respond(200 if found else 404, found)

    def do_PATCH(self):
        patch = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        name = self.path.partition("?")[0].rpartition("/")[2]
        old = self.server.secrets.get(name, {})
        version = old.get("metadata", {}).get("resourceVersion", "0")
        changes = any(old.get("data", {}).get(k, v) != v for k, v in patch.get("data", {}).items())
        is_apply = "apply" in self.headers["Content-Type"]
        if patch["metadata"].get("resourceVersion", version) != version or (is_apply and changes):
            self.respond(409)
            return
        new = merge(merge(old, patch), {"metadata": {"resourceVersion": str(int(version) + 1)}})
        self.server.secrets[name] = new
        self.respond(200, new)

    def log_message(self, *_): ...


class Kubernetes(http.server.HTTPServer):
    """Secrets and nodes behind a certificate that the pods trust."""

    def __init__(self, folder: Path):
        super().__init__(("127.0.0.1", 0), Handler)
        self.folder, self.reads = folder, 0
        self.secrets: dict[str, Any] = {}
        self.after_next_read: dict[str, Any] = {}
        self.processes: list[Any] = []
        write_certificates(folder)
        (folder / "ca.pem").rename(folder / "ca.crt")
        (folder / "token").write_text("token-of-the-pod\n")
        (folder / "metadata").write_text(json.dumps(METADATA))
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(folder / "server.pem", folder / "server.key")
        self.socket = context.wrap_socket(self.socket, server_side=True)

    def start(self, script, *arguments, **variables):
        environment = {
            "KUBERNETES_SERVICE_HOST": "127.0.0.1",
            "KUBERNETES_SERVICE_PORT": str(self.server_address[1]),
            "IDENTITY_FOLDER": str(self.folder),
            "METADATA_FILE": str(self.folder / "metadata"),
            "NAMESPACE": "clay",
        }
        command = [sys.executable, "-B", CHART / "files" / script, *arguments]
        output: Any = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        self.processes.append(subprocess.Popen(command, env=environment | variables, **output))
        return self.processes[-1]

    def volume(self, number):
        (self.folder / str(number)).mkdir(exist_ok=True)
        return self.folder / str(number)

    def start_pod(self, number, count, secret="key", **variables):
        """Start the init container of one of `count` pods with drives."""
        (pods := self.folder / f"pods-{number}").write_text(str(count))
        paths = (self.folder / "mounted", self.folder / f"output-{number}", self.volume(number))
        variables |= {"SECRET_NAME": secret, "POD_NAME": f"node-{number}", "PODS_FILE": str(pods)}
        return self.start("cluster_key.py", *paths, **variables)

    def key_of(self, number):
        return (self.folder / f"output-{number}").read_bytes()

    def values(self, name):
        return {k: base64.b64decode(v) for k, v in self.secrets[name].get("data", {}).items()}


def secret(name, data=None, **annotations):
    metadata = {"name": name, "resourceVersion": "7", "annotations": annotations}
    encoded = {key: base64.b64encode(value).decode() for key, value in (data or {}).items()}
    return {name: {"metadata": metadata, "data": encoded}}


def succeeds(process):
    output = process.communicate(timeout=60)[0]
    assert process.returncode == 0, output
    return output


def fails(process):
    output = process.communicate(timeout=60)[0]
    assert process.returncode == 1, output
    return output


@pytest.fixture
def api(tmp_path):
    with Kubernetes(tmp_path) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield server
        for process in server.processes:
            with process:
                process.kill()
        server.shutdown()
        thread.join()


@pytest.mark.parametrize(("node", "zone"), [("n1", "cellar"), ("n2", "default")])
def test_the_zone_comes_from_the_label_of_the_machine(api, tmp_path, node, zone):
    """Kubernetes CAs lack extensions that Python 3.13 requires by default."""
    (tmp_path / "sitecustomize.py").write_text(STRICT)
    arguments = ("topology.kubernetes.io/zone", tmp_path / "zone")
    succeeds(api.start("zone.py", *arguments, NODE_NAME=node, PYTHONPATH=str(tmp_path)))
    assert (tmp_path / "zone").read_text() == zone


def test_secrets_are_generated_once_and_never_printed(api):
    wanted = ("root=access-key,secret-key", "console=session.key", "key=cluster.key")
    output = succeeds(api.start("generate_secrets.py", *wanted))
    first = api.values("root") | api.values("console")
    assert [len(value) for value in first.values()] == [20, 40, 32]
    assert first["secret-key"].decode() not in output
    assert METADATA.items() <= api.secrets["root"]["metadata"].items()
    assert "key" not in api.secrets, "the job cannot know whether the volumes hold a store"
    succeeds(api.start("generate_secrets.py", *wanted))
    assert api.values("root") | api.values("console") == first


def test_secret_of_an_earlier_sync_is_protected_from_pruning(api):
    api.secrets = secret("key", {"cluster.key": b"old"}, **{LAST_APPLIED: "{}"})
    succeeds(api.start("generate_secrets.py", "key=cluster.key"))
    assert api.values("key") == {"cluster.key": b"old"}
    assert api.secrets["key"]["metadata"]["annotations"] == METADATA["annotations"]


def test_job_that_loses_a_race_keeps_the_values_of_the_winner(api):
    api.after_next_read = secret("console", {"session.key": b"first"})
    succeeds(api.start("generate_secrets.py", "console=session.key"))
    assert api.values("console") == {"session.key": b"first"}


def test_unreadable_secret_is_not_taken_for_a_missing_one(api):
    assert "403" in fails(api.start("generate_secrets.py", "forbidden=session.key"))
    assert "403" in fails(api.start_pod(0, 1, "forbidden"))
    assert api.secrets == {}


def test_blank_pods_agree_on_one_key(api):
    for pod in [api.start_pod(number, 3) for number in range(3)]:
        succeeds(pod)
    (key,) = {api.key_of(number) for number in range(3)}
    assert len(key) == 32
    assert api.values("key") == {"cluster.key": key}
    assert "immutable" not in api.secrets["key"]
    assert api.secrets["key"]["metadata"]["annotations"] == METADATA["annotations"]


def test_no_key_is_generated_while_one_pod_holds_a_store(api):
    """The pod with the store has answered an earlier challenge, when it was still blank."""
    api.secrets = secret("key", **{f"ostraka/blank-{number}": "earlier" for number in range(3)})
    (api.volume(2) / IDENTITY_NAME).touch()
    pods = [api.start_pod(number, 3) for number in range(3)]
    assert "put your copy into that Secret" in fails(pods[2])
    eventually(lambda: "[2]" in pods[0].stdout.readline() or pods[0].poll() is not None, 60)
    reads = api.reads
    eventually(lambda: api.reads > reads + 1 or pods[0].poll() is not None, 60)
    assert api.values("key") == {}
    api.after_next_read = secret("key", {"cluster.key": b"the copy"})
    succeeds(pods[0])
    assert api.key_of(0) == b"the copy"


def test_added_pod_does_not_replace_a_deleted_secret_with_an_empty_one(api):
    """Kubernetes would remove the key from the mounts of running pods."""
    assert "waiting for the pods [0]" in api.start_pod(3, 4).stdout.readline()
    assert api.secrets == {}


@pytest.mark.parametrize("count", [1, 2])
def test_single_store_keeps_its_key(api, count):
    api.secrets = secret("key")
    (api.volume(0) / "cluster.key").write_bytes(key := encode_keys([os.urandom(32)] * count))
    succeeds(api.start_pod(0, 1, IMMUTABLE="true"))
    assert api.key_of(0) == api.values("key")["cluster.key"] == key
    assert api.secrets["key"]["immutable"] is True


def test_kubernetes_is_needed_only_until_the_key_is_saved(api, tmp_path):
    (tmp_path / "mounted").write_bytes(key := os.urandom(32))
    succeeds(api.start_pod(0, 3))
    assert (api.key_of(0), api.reads) == (key, 0)
