"""Generates HAProxy and nginx configurations for a set of gateways, from ops/load_balancing."""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

from tests.support.programs import find_program

TEMPLATES = Path(__file__).parents[2] / "ops" / "load_balancing"


@dataclass(frozen=True, slots=True)
class Balancer:
    """An installed load balancer, and the command that runs it in the foreground."""

    name: str
    url: str
    command: tuple[str, ...]


def haproxy_configuration(port: int, endpoints: Sequence[str], admin_urls: Sequence[str]) -> str:
    """Return a configuration in which HAProxy checks the health of each gateway's admin port."""
    servers = [
        f"    server gateway{number} {urlsplit(endpoint).netloc} port {urlsplit(admin).port}"
        for number, (endpoint, admin) in enumerate(zip(endpoints, admin_urls, strict=True), 1)
    ]
    text = (TEMPLATES / "haproxy.cfg").read_text()
    return text.replace("@PORT@", str(port)).replace("@SERVERS@", "\n".join(servers))


def nginx_configuration(port: int, endpoints: Sequence[str], run: Path) -> str:
    """Return a configuration in which nginx detects failed gateways from failed requests."""
    servers = [
        f"        server {urlsplit(endpoint).netloc} max_fails=1 fail_timeout=2s;"
        for endpoint in endpoints
    ]
    text = (TEMPLATES / "nginx.conf").read_text()
    text = text.replace("@PORT@", str(port)).replace("@RUN@", str(run))
    return text.replace("@SERVERS@", "\n".join(servers))


def balancer_of(
    directory: Path,
    port: int,
    endpoints: Sequence[str],
    admin_urls: Sequence[str],
    names: Sequence[str] = ("haproxy", "nginx"),
) -> Balancer | None:
    """Write a configuration for the first of the named programs that is installed, if any is."""
    url = f"http://127.0.0.1:{port}"
    for name in names:
        binary = find_program(name)
        if binary and name == "haproxy":
            path = directory / "haproxy.cfg"
            path.write_text(haproxy_configuration(port, endpoints, admin_urls))
            return Balancer(name, url, (binary, "-W", "-db", "-f", str(path)))
        if binary:
            run = directory / "nginx"
            run.mkdir(exist_ok=True)
            path = directory / "nginx.conf"
            path.write_text(nginx_configuration(port, endpoints, run))
            return Balancer(name, url, (binary, "-c", str(path), "-p", str(run)))
    return None
