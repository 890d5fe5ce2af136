"""The rules for an address change, and the messages of `leave` and `backup create`."""

import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from types import SimpleNamespace

from typer.testing import CliRunner

from ops.cli.admin.main import admin
from ops.cli.machine import _prepare_machine
from ops.machine.directory import EtcdBootstrap, MachineSettings, MachineState
from ops.machine.etcd.membership import initial_cluster_option
from ops.machine.leaving import DrainProgress
from ops.machine.moving import PeerUrlChange, parse_peers, plan_member_changes
from ops.machine.options import StartOptions, with_address
from ops.machine.start import StartPlan
from placement.membership.records import MachineRecord
from placement.metastore.etcd import EtcdMember
from tests.support.doubles.machine_directories import first_machine

BEFORE = MachineSettings(name="m1", address="10.0.0.1", bind="10.0.0.1", drives=[])
MOVED = with_address(BEFORE, "10.0.0.2")


def member(number, name, host, *, learner=False):
    return EtcdMember(number, name, (f"https://10.0.0.{host}:9105",), (), learner)


def test_unfinished_moves_remember_every_former_address():
    again = with_address(MOVED, "10.0.0.3")
    assert (again.bind, again.former_addresses) == ("10.0.0.3", ["10.0.0.1", "10.0.0.2"])
    assert with_address(again, None) == again


def test_a_member_that_holds_the_new_url_is_moved_out_of_the_way_first():
    members = [member(1, "m1", 1), member(2, "m2", 2), member(3, "m3", 3)]
    parked, own = plan_member_changes(MOVED, members)
    assert parked == PeerUrlChange(2, "https://2.moved.invalid:1")
    assert own == PeerUrlChange(1, "https://10.0.0.2:9105")
    assert plan_member_changes(MOVED, [member(1, "m1", 2), member(2, "m2", 1)]) == []


def test_a_learner_is_removed_instead_of_updated():
    for name in ("m1", ""):
        assert plan_member_changes(MOVED, [member(1, name, 1, learner=True)]) == [(1, "")]


def test_a_replacement_does_not_share_its_name_with_the_lost_member():
    own = MachineRecord(name="m1", address="", drives=1, etcd_peer_url="https://10.0.0.2:9105")
    listed = initial_cluster_option(own, [member(1, "m1", 1), member(2, "", 2, learner=True)])
    assert listed == "member-1=https://10.0.0.1:9105,m1=https://10.0.0.2:9105"


def test_a_member_that_never_started_begins_at_the_new_address(tmp_path):
    directory, _ = first_machine(tmp_path)
    first = EtcdBootstrap(state="new", members="m1=https://10.0.0.2:9105")
    for kind, expected in (("new", first), ("existing", None)):
        start = EtcdBootstrap(state=kind, members="m1=https://10.0.0.1:9105")
        directory.write_state(MachineState(etcd=start))
        _prepare_machine(StartPlan(directory, StartOptions(), BEFORE, MOVED))
        assert directory.state().etcd == expected


def test_peers_may_have_other_ports_and_ipv6_addresses():
    urls = parse_peers(MOVED, ["10.0.0.3", "10.0.0.4:7000", "fd00::5"])
    assert urls == ["https://10.0.0.3:9104", "https://10.0.0.4:7004", "https://[fd00::5]:9104"]


def test_leave_prints_few_lines_with_an_estimate():
    now = [0.0]
    progress = DrainProgress(SimpleNamespace(monotonic=lambda: now[0]))
    lines = []
    for shards_left in (*range(1500, 0, -10), 0, 0):
        lines.append(progress.report(shards_left))
        now[0] += 1
    lines = [line for line in lines if line]
    assert lines[:2] == ["1,500 shards to move", "1,200 of 1,500 shards to move, about 2 min left"]
    assert len(lines) == 6


def test_backup_of_an_earlier_release_names_the_alternative(tmp_path):
    class EarlierRelease(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(404)
            self.end_headers()
            self.wfile.write(b'{"detail":"Not Found"}')

    (tmp_path / "key").write_bytes(bytes(32))
    with HTTPServer(("127.0.0.1", 0), EarlierRelease) as server:
        threading.Thread(target=server.handle_request, daemon=True).start()
        words = ["backup", "create", str(tmp_path / "backup"), "--cluster-key-file"]
        words += [str(tmp_path / "key"), "--url", f"http://127.0.0.1:{server.server_port}"]
        keys = {"OSTRAKA_ROOT_ACCESS_KEY": "A" * 20, "OSTRAKA_ROOT_SECRET_KEY": "s" * 40}
        done = CliRunner().invoke(admin, words, env=keys)
    assert done.exit_code == 1
    assert "runs an earlier release" in done.stderr
    assert "etcdctl snapshot save" in done.stderr
