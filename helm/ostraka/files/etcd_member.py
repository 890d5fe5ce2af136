"""Adds a pod of the chart's etcd StatefulSet to the etcd cluster.

`join FILE` writes etcd's configuration before etcd starts. `promote FILE` runs next to etcd and
creates FILE once the member can vote and the other members can reach it.

Only the first pod creates a cluster, and only when every other pod reports that it has no data.
All other pods join the existing cluster, so adding pods never creates a second one. A new member
is a learner until it has caught up, so it cannot break the quorum.

Environment variables:
    POD_NAME: the name of this pod, which ends in its number.
    ETCD_CONFIG: the rest of etcd's configuration, as JSON.
    PEER_URL, CLIENT_URL: the URLs of a member, with `%d` for its number.
    MEMBERS_FILE: a file that contains the number of pods.
"""

import http.client
import http.server
import ipaddress
import json
import os
import signal
import socket
import ssl
import sys
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

TIMEOUT_SECONDS = 3
PAUSE_SECONDS = 1
DNS_CACHE_SECONDS_MAX = 60
TCP_ESTABLISHED = "01"
# Pods of different chart versions compare this response, so it must not change.
EMPTY = b"holds nothing"

CONFIG = json.loads(os.environ["ETCD_CONFIG"])
NAME = os.environ["POD_NAME"]
NUMBER = int(NAME.rpartition("-")[2])
DATA = Path(CONFIG["data-dir"])


Member = dict[str, Any]
"""An etcd member in the JSON format of etcd's member API."""


class MemberApiError(Exception):
    """etcd responded to a member API call with an error. A retry may succeed."""


def peer_url(number: int) -> str:
    """Return the URL at which other members reach the etcd pod with the given number."""
    return os.environ["PEER_URL"] % number


def other_pods() -> list[int]:
    """Return the numbers of all etcd pods except this one."""
    count = int(Path(os.environ["MEMBERS_FILE"]).read_text())
    return [number for number in range(max(count, NUMBER + 1)) if number != NUMBER]


def is_this_pod(member: Member) -> bool:
    """Return whether the member belongs to this pod.

    Only host names are compared, because the URL scheme changes when TLS is enabled.
    """
    own = urlsplit(peer_url(NUMBER)).hostname
    return any(urlsplit(url).hostname == own for url in member["peerURLs"])


def create_tls_context(purpose: ssl.Purpose) -> ssl.SSLContext | None:
    """Create a TLS context with this member's peer certificate, or return None without TLS."""
    security = CONFIG.get("peer-transport-security")
    if not security:
        return None
    context = ssl.create_default_context(purpose, cafile=security["trusted-ca-file"])
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # private CAs may lack extensions
    context.load_cert_chain(security["cert-file"], security["key-file"])
    return context


def fetch(url: str, body: Any = None) -> bytes:
    """GET the URL, or POST `body` as JSON, and return the response body. Raises OSError."""
    data = None if body is None else json.dumps(body).encode()
    context = create_tls_context(ssl.Purpose.SERVER_AUTH)
    try:
        with urllib.request.urlopen(url, data, TIMEOUT_SECONDS, context=context) as response:
            return bytes(response.read())
    except http.client.HTTPException as error:
        raise OSError(f"{url} does not speak HTTP: {error!r}") from error


def call_member_api(number: int, method: str, **arguments: Any) -> Any:
    """Call a method of etcd's member API on the given pod and return the decoded response.

    Raises MemberApiError if etcd rejects the call, and OSError if the pod is unreachable.
    """
    try:
        return json.loads(
            fetch(f"{os.environ['CLIENT_URL'] % number}/v3/cluster/member/{method}", arguments)
        )
    except urllib.error.HTTPError as error:
        raise MemberApiError(error.read().decode(errors="replace").strip()) from error


def find_cluster(numbers: Iterable[int]) -> tuple[int, list[Member]] | None:
    """Return the first of the given pods that has a quorum, and its member list, or None."""
    for number in numbers:
        try:
            return number, call_member_api(number, "list", linearizable=True)["members"]
        except (OSError, MemberApiError):
            continue
    return None


def is_pod_empty(number: int) -> bool:
    """Return whether the given pod is also running `join` and reports that it has no data."""
    try:
        return fetch(f"{peer_url(number)}/") == EMPTY
    except OSError:
        return False


class EmptyPodHandler(http.server.BaseHTTPRequestHandler):
    """Reports on etcd's peer port, before etcd starts, that this pod has no data."""

    timeout = TIMEOUT_SECONDS

    def do_GET(self) -> None:
        """Send the EMPTY response for every path."""
        self.send_response(200)
        self.send_header("Content-Length", str(len(EMPTY)))
        self.end_headers()
        self.wfile.write(EMPTY)

    def log_message(self, *_: Any) -> None:
        """Suppress the request log."""


class DualStackServer(http.server.ThreadingHTTPServer):
    """Accepts IPv4 and IPv6, as etcd does when it listens on 0.0.0.0."""

    address_family = socket.AF_INET6

    def server_bind(self) -> None:
        """Bind to both families, whatever the system's default is."""
        self.socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        super().server_bind()


@contextmanager
def advertise_empty() -> Iterator[None]:
    """Report to other pods that this pod has no data, for the duration of the context."""
    listen = urlsplit(CONFIG["listen-peer-urls"])
    if listen.hostname == "0.0.0.0" and socket.has_dualstack_ipv6():
        server: http.server.HTTPServer = DualStackServer(("::", listen.port), EmptyPodHandler)
    else:
        server = http.server.ThreadingHTTPServer((listen.hostname, listen.port), EmptyPodHandler)
    context = create_tls_context(ssl.Purpose.CLIENT_AUTH)
    if context:
        server.socket = context.wrap_socket(
            server.socket, server_side=True, do_handshake_on_connect=False
        )
    threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
    try:
        yield
    finally:
        server.shutdown()
        server.server_close()


def join() -> tuple[str, str]:
    """Wait until this pod can join an etcd cluster or create one.

    Return etcd's `initial-cluster-state` and `initial-cluster` settings.
    """
    last_reason = ""
    while True:
        try:
            if found := find_cluster(other_pods()):
                return "existing", ",".join(map(format_member, become_member(*found)))
            possible_members = (
                [0] if NUMBER else [number for number in other_pods() if not is_pod_empty(number)]
            )
            if not possible_members:
                return "new", f"{NAME}={peer_url(NUMBER)}"
            reason = f"a cluster may already exist at {', '.join(map(peer_url, possible_members))}"
        except (OSError, MemberApiError) as error:
            reason = str(error)
        if reason != last_reason:
            last_reason = reason
            print(f"waiting: {reason}", flush=True)
        time.sleep(PAUSE_SECONDS)


def format_member(member: Member) -> str:
    """Format a member as NAME=URL for `initial-cluster`.

    A member that has never started has no name yet, so it gets a placeholder.
    """
    name = NAME if is_this_pod(member) else member.get("name") or f"member-{member['ID']}"
    return ",".join(f"{name}={url}" for url in member["peerURLs"])


def become_member(contact_pod: int, members: list[Member]) -> list[Member]:
    """Add this pod to the cluster as a learner, and return the new member list.

    If the pod was a member and has lost its data, its old membership is removed first. Raises
    MemberApiError or OSError.
    """
    for member in members:
        if is_this_pod(member):
            if not member.get("name"):
                return members  # added before, and never started
            print(f"{NAME} has lost its data; replacing its etcd member", flush=True)
            call_member_api(contact_pod, "remove", ID=member["ID"])
    print(f"adding {NAME}", flush=True)
    added: list[Member] = call_member_api(
        contact_pod, "add", peerURLs=[peer_url(NUMBER)], isLearner=True
    )["members"]
    return added


def has_data() -> bool:
    """Return whether this pod's volume holds the data of a current etcd member.

    If the member was removed from the cluster, rename its data directory and return False.
    """
    if not any(DATA.glob("member/wal/*.wal")):
        return False
    found = find_cluster(other_pods())
    if found is None or any(map(is_this_pod, found[1])):
        return True
    old_data = DATA.with_name(f"{DATA.name}.removed-{int(time.time())}")
    print(f"{NAME} was removed from the cluster; its old data was moved to {old_data}", flush=True)
    DATA.rename(old_data)
    return False


def configure(file: Path) -> None:
    """Write etcd's configuration file, after joining the cluster if this pod has no data."""
    if has_data():
        state, members = "existing", f"{NAME}={peer_url(NUMBER)}"  # etcd uses its stored list
    else:
        with advertise_empty():
            state, members = join()
    CONFIG.update(
        {
            "name": NAME,
            "initial-advertise-peer-urls": peer_url(NUMBER),
            "advertise-client-urls": os.environ["CLIENT_URL"] % NUMBER,
            "initial-cluster-state": state,
            "initial-cluster": members,
        }
    )
    file.write_text(json.dumps(CONFIG))
    print(f"{state}: {members}", flush=True)


def promote() -> list[Member]:
    """Promote this member to a voter and update its peer URL, then return the member list.

    Enabling TLS changes the peer URLs. etcd would otherwise keep the old ones, and restarting the
    last member would break the quorum.
    """
    while True:
        contact_pod, members = find_cluster([NUMBER, *other_pods()]) or (0, [])
        for member in members:
            if member.get("name") and is_this_pod(member):
                has_current_url = member["peerURLs"] == [peer_url(NUMBER)]
                if has_current_url and not member.get("isLearner"):
                    print(f"{NAME} is a voting member", flush=True)
                    return members
                with suppress(OSError, MemberApiError):  # it may not have caught up yet
                    if not has_current_url:  # TLS was switched on
                        call_member_api(
                            contact_pod, "update", ID=member["ID"], peerURLs=[peer_url(NUMBER)]
                        )
                    if member.get("isLearner"):
                        call_member_api(contact_pod, "promote", ID=member["ID"])
        time.sleep(PAUSE_SECONDS)


def count_connected_hosts(port: int) -> int:
    """Return the number of hosts that have an established TCP connection to this local port."""
    hosts = set()
    for table in Path("/proc/net").glob("tcp*"):
        for line in table.read_text().splitlines()[1:]:
            _, local, remote, state, *_ = line.split()
            if int(local.partition(":")[2], 16) == port and state == TCP_ESTABLISHED:
                hosts.add(remote.partition(":")[0])
    return len(hosts)


def wait_for_peers(count: int) -> None:
    """Wait until `count` other members have connected to this one, or all DNS caches have expired.

    A restarted member rejoins at once over connections that it opens itself, while the others may
    still resolve its name to its former address. If another member restarted during that time,
    neither of the two could reach the other, and stopping a third would break the quorum.
    """
    url = urlsplit(peer_url(NUMBER))
    assert url.hostname
    assert url.port
    with suppress(ValueError):
        ipaddress.ip_address(url.hostname)
        return  # an address cannot be stale
    deadline = time.monotonic() + DNS_CACHE_SECONDS_MAX
    while count_connected_hosts(url.port) < count and time.monotonic() < deadline:
        time.sleep(PAUSE_SECONDS)


if __name__ == "__main__":
    # A container's first process ignores SIGTERM unless it installs a handler.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    match sys.argv[1]:
        case "join":
            configure(Path(sys.argv[2]))
        case "promote":
            wait_for_peers(len(promote()) - 1)
            Path(sys.argv[2]).touch()
            signal.pause()
