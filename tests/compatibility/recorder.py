"""Records the paths and types in what a running store and its commands print."""

import hashlib
import http.client
import json
import re
import shlex
import subprocess
from collections import defaultdict
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, field
from itertools import takewhile
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from prometheus_client.parser import text_string_to_metric_families

from tests.compatibility.checkout import Checkout
from tests.compatibility.comparison import Interface

TYPES = {bool: "boolean", int: "number", float: "number", str: "string", list: "array"}
CODE_FIELDS = {"code", "reason", "event", "eventName", "source", "operation", "error_code", "check"}
"""The fields whose values scripts match, if the value is a single word."""
VARYING_LABELS = {"drive", "node", "code", "problem", "tolerance", "severity"}
"""The metric labels whose values depend on the run, or on the moment of the scrape."""
DELETED_BUCKET = re.compile(r"(?<=^~DELETED/).*")
"""The part of a deleted bucket's label that contains its random ID."""


def describe_json(path: str, value: Any) -> Iterator[tuple[str, str]]:
    """Yield each path in a document with its type. A null is no promise of a type."""
    yield path, "present"
    if value is not None:
        yield path, TYPES.get(type(value), "object")
    if isinstance(value, dict):
        for key, inner in value.items():
            varies = re.search(r"[0-9a-f]{16}|^/|:\d+", key)  # an ID, a directory or an address
            yield from describe_json(f"{path}.{'*' if varies else key}", inner)
    elif isinstance(value, list):
        for inner in value:
            yield from describe_json(f"{path}[]", inner)
    elif path.rpartition(".")[2] in CODE_FIELDS and re.fullmatch(r"[\w:]+", str(value or "")):
        yield path, f"value {value}"


@dataclass
class Recorder:
    """Sends commands and requests to one store, and collects the interface that they show.

    A step that an earlier release lacks or rejects is listed in `failures` and records nothing.
    """

    checkout: Checkout
    runner: subprocess.Popen[str]
    admin_url: str
    endpoint: str
    keys: tuple[str, str]
    directory: Path | None = None
    """The directory of `serve`."""
    cluster_variables: dict[str, str] = field(default_factory=dict)
    interface: Interface = field(default_factory=lambda: defaultdict(dict))
    failures: list[str] = field(default_factory=list)
    exercised: set[str] = field(default_factory=set)
    """The commands and routes that have been recorded, named as in the declared interface."""

    def offer(self, kind: str, name: str, offer: str) -> None:
        offers = self.interface[kind].setdefault(name, {"offers": [], "requirements": []})["offers"]
        if offer not in offers:
            offers.append(offer)

    def record(self, kind: str, name: str, document: Any) -> None:
        for path, offer in describe_json(f"{name} $", document):
            self.offer(kind, path, offer)

    def run(self, line: str, *, is_offline: bool = False, **variables: str) -> Any:
        """Run `ostraka admin LINE --json`, and return the first document that it prints."""
        words = shlex.split(line)
        words = words if words[0] == "import" else ["admin", *words]
        declared = self.checkout.declared
        names = (" ".join(["ostraka", *words[:count]]) for count in range(len(words) + 1))
        *_, name = takewhile(declared["commands"].__contains__, names)
        target = [] if is_offline else self._choose_target(name)
        if target is None or f"{name} --json" not in declared["options"]:
            self.failures.append(f"{line}: not available")
            return None
        variables |= self.cluster_variables
        variables["OSTRAKA_ROOT_ACCESS_KEY"], variables["OSTRAKA_ROOT_SECRET_KEY"] = self.keys
        assert self.runner.stdin is not None
        assert self.runner.stdout is not None
        print(json.dumps([[*words, *target, "--json"], variables]), file=self.runner.stdin)
        self.runner.stdin.flush()
        status, output, errors = json.loads(self.runner.stdout.readline())
        # These two commands report the store's health in their exit status.
        if status and not (output and words[1] in ("status", "doctor")):
            self.failures.append(f"{line}: status {status}: {errors}{output}")
            return None
        self.exercised.add(name)
        label = " ".join([name, *(word.partition("=")[0] for word in words if word[:2] == "--")])
        try:
            documents = [json.loads(output)]
        except ValueError:
            documents = [json.loads(each) for each in output.splitlines()]
        for document in documents:
            self.record("command output", label, document)
        return documents[0] if documents else None

    def _choose_target(self, name: str) -> list[str] | None:
        """Return the options that name this store, or None if the command has none.

        Without them, a command would search this machine for a store.
        """

        def has(option: str) -> bool:
            return f"{name} {option}" in self.checkout.declared["options"]

        if self.cluster_variables and has("--etcd"):
            return []
        options = ["--url", self.admin_url] if has("--url") else []
        options += ["--dir", str(self.directory)] if self.directory and has("--dir") else []
        return options or None

    def request(self, line: str, body: Any = None, *, error: int = 0, signs: bool = True) -> Any:
        """Send `METHOD PATH` to the admin API. `error` is the status of an expected error.

        Braces enclose the path's parameters, as in `GET buckets/{photos}`.
        """
        method, path = line.split()
        path = path if path.startswith("/") else f"/api/v1/{path}"
        route = f"{method} {re.sub(r'{[^}]*}', '{}', path.partition('?')[0])}"
        if route not in self.checkout.declared["routes"]:
            self.failures.append(f"{line}: not available")
            return None
        status, content = self._send(method, re.sub("[{}]", "", path), body, signs=signs)
        if status != error if error else status >= 300:
            self.failures.append(f"{line}: status {status}: {content!r}")
            return None
        self.exercised.add(route)
        document = json.loads(content) if content else None
        self.record("API responses", f"{route} {status}", document)
        return document

    def fetch_status(self) -> Any:
        """Return the status without recording it."""
        return json.loads(self._send("GET", "/api/v1/status", None)[1])

    def _send(self, method: str, path: str, body: Any, *, signs: bool = True) -> tuple[int, bytes]:
        data = b"" if body is None else json.dumps(body).encode()
        headers = {"x-amz-content-sha256": hashlib.sha256(data).hexdigest()}
        request = AWSRequest(method, self.admin_url + path, headers, data)
        request.headers["content-type"] = "application/json"
        if signs:
            SigV4Auth(Credentials(*self.keys), "s3", "us-east-1").add_auth(request)
        address = urlsplit(self.admin_url).netloc
        with closing(http.client.HTTPConnection(address, timeout=120)) as connection:
            connection.request(method, path, data, dict(request.headers.items()))
            response = connection.getresponse()
            return response.status, response.read()

    def scrape(self, process: str, url: str) -> None:
        """Record which metrics a process exports, and the values of their labels."""
        with closing(http.client.HTTPConnection(urlsplit(url).netloc, timeout=120)) as connection:
            connection.request("GET", "/metrics")
            text = connection.getresponse().read().decode()
        self.exercised.add("GET /metrics")
        for family in text_string_to_metric_families(text):
            for sample in family.samples:
                name = f"{process} {sample.name}"
                self.offer("exported metrics", name, family.type)
                for label, value in sample.labels.items():
                    recorded = "*" if label in VARYING_LABELS else DELETED_BUCKET.sub("*", value)
                    self.offer("exported metrics", name, f"{label}={recorded}")

    def read_access_log(self, path: Path, marker: str) -> None:
        """Record each field of the lines that contain `marker`, without the values that vary."""
        for line in path.read_text().splitlines():
            for number, text in enumerate(line.split(" ", 13) if marker in line else (), 1):
                text = re.sub(r"^[0-9A-F]{16}$", "ID", text.replace(self.keys[0], "KEY"))
                text = text if text.isdigit() and number != 10 else re.sub(r"\d+", "0", text)
                self.offer("access log fields", f"field {number}", text)
