"""A mistyped command changes nothing and prints one sentence with the remedy."""

import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from ops.cli import main as cli


@pytest.fixture
def workspace(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """Create a store, a cluster key, two drives (one in use) and a file, and occupy `PORT`."""
    monkeypatch.chdir(tmp_path)
    for name in ("OSTRAKA_ROOT_ACCESS_KEY", "OSTRAKA_ROOT_SECRET_KEY", "OSTRAKA_ETCD"):
        monkeypatch.delenv(name, raising=False)
    for directory in ("store", "d1", "d2", "used", "minio", "minio/.minio.sys"):
        (tmp_path / directory).mkdir()
    (tmp_path / "store/ostraka.json").write_text("{}")
    (tmp_path / "used/letters.txt").touch()
    (tmp_path / "cluster.key").write_bytes(b"k" * 32)
    (tmp_path / "cluster.key").chmod(0o644)
    (tmp_path / "long.key").write_bytes(b"\xfe" * 32 + b"\r\n")
    (tmp_path / "long.key").chmod(0o600)
    with socket.create_server(("127.0.0.1", 0)) as taken:
        monkeypatch.setenv("PORT", str(taken.getsockname()[1]))
        yield tmp_path


@pytest.mark.parametrize(
    ("typed", "way_out"),
    [
        ("serv store", "did you mean serve?"),
        ("status", "did you mean `ostraka admin status`?"),
        ("serve", "needs DIR"),
        ("serve new --prot 9000", "did you mean --port?"),
        ("serve new --port nine", "--port: must be a whole number"),
        ("serve new --port 90000", "between 0 and 65535"),
        ("serve new --port 9100 --admin-port 9100", "--port and --admin-port must differ"),
        ("serve new --port $PORT --admin-port 0", "another port with --port"),
        ("serve new --port 0 --admin-port $PORT", "another port with --admin-port"),
        ("serve new --port 0 --admin-port 0 --bind 192.0.2.1", "--bind to an address of this"),
        ("serve new two", "takes only DIR"),
        ("serve new --drive d1 d2 used", "give each drive as --drive PATH"),
        ("serve stroe", "store is a store: serve that one, or run `mkdir"),
        ("serve d{1...2}", "use --drive 'd{1...2}'"),
        ("serve http://m1/d1", "DIR must be a local directory"),
        (
            "serve new --drive d1 --drive d3",
            "d3 is not a directory: give the mount point of a drive",
        ),
        ("serve new --drive d1 --drive used", "used is not empty: name an empty directory"),
        ("serve minio", "`ostraka import MINIO_URL`"),
        ("serve minio/new", "`ostraka import MINIO_URL`"),
        ("serve new --drive minio", "`ostraka import MINIO_URL`"),
        ("up --dir minio --drive d1", "`ostraka import MINIO_URL`"),
        ("up --dir new --drive minio", "`ostraka import MINIO_URL`"),
        ("serve new --drive d{3...1}", "must count upwards"),
        ("serve new --drive d1 --drive d1", "two --drive options name the same directory"),
        ("serve new --drives 2 --drive d1", "either --drives N or --drive PATH"),
        ("serve new --scheme 4-2", "a scheme must have the form K+M, such as 4+2"),
        ("serve new --tls-cert d1", "--tls-cert and --tls-key must"),
        ("node --drive d1 --etcd http://e:2379", "--cluster-key-file FILE"),
        ("node --drive d1 --etcd http://e:2379 --cluster-key-file cluster.key", "chmod 600"),
        ("admin --dir store status", "set OSTRAKA_ROOT_ACCESS_KEY and OSTRAKA_ROOT_SECRET_KEY"),
        ("--dir store admin status", "set OSTRAKA_ROOT_ACCESS_KEY and OSTRAKA_ROOT_SECRET_KEY"),
        ("admin status --url 127.0.0.1:$PORT", "did you mean http://127.0.0.1:"),
        ("admin speedtest --url localhost:$PORT", "--url must be the URL of the admin port"),
        ("serve new --cluster-key-file long.key", "Copy the original file again, unchanged"),
        ("admin statsu", "did you mean status?"),
        (
            "admin status --dir stor",
            "give --dir the directory of `ostraka serve` or `ostraka up`",
        ),
        ("admin status --dir store", "set OSTRAKA_ROOT_ACCESS_KEY and OSTRAKA_ROOT_SECRET_KEY"),
        ("admin drive adpot d1", "did you mean adopt?"),
        ("admin account create", "needs NAME"),
        ("admin migrate d1", "d1 is not a store of `ostraka serve`"),
        ("join TOKEN", "did you mean `ostraka up --join TOKEN`?"),
        ("invte", "did you mean invite?"),
        ("invite --dir d1", "Set --dir"),
        ("leave --dir d1", "Set --dir"),
        ("up --dir new", "needs drives: --drive /mnt/d1"),
        ("up --dir new d1 d2", "give each drive as --drive PATH"),
        ("up join s3cret --drive d1", "takes no arguments"),
        ("up --dir new --drives d1", "did you mean --drive?"),
        ("up --dir new --drive d3", "d3 is not a directory: mount it first"),
        ("up --dir new --drive d1 --drive d1", "two --drive options name the same directory"),
        ("up --dir new --drive used", "used is not empty: name an empty directory on it"),
        ("up --dir new --drive d1 --jion TOKEN", "did you mean --join?"),
        ("up --dir new --drive d1 --join http://m1", "whole line that `ostraka invite` prints"),
        ("up --dir new --drive d1 --scheme 4-2", "a scheme must have the form K+M, such as 4+2"),
        ("up --dir new --drive d1 --machines three", "--machines: must be a whole number"),
        ("up --dir new --drive d1 --etcd-members 2", "--etcd-members must be 1, 3 or 5"),
        ("up --dir new --drive d1 --port 99999", "--port must be between 1 and 65530"),
        ("up --dir new --drive d1 --port 9101", "change --cluster-port"),
        ("up --dir new --drive d1 --bind 127.0.0.1 --port $PORT", "another port with --port"),
        ("up --dir new --drive d1 --address http://m1", "--address http://m1 cannot be resolved"),
        ("up --dir new --drive d1 --name m=1", "--name must be at most 63 letters"),
        ("up --dir new --drive d1 --audit-log no/log", "--audit-log '"),
        ("up --dir new --drive d1 --restore none.tar", "none.tar is not a file"),
        ("up --dir new --alone", "--alone needs a machine"),
    ],
)
def test_mistake_prints_a_single_sentence(
    typed: str, way_out: str, workspace: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    import os

    before = sorted(str(path) for path in workspace.rglob("*"))
    status = cli.run(typed.replace("$PORT", os.environ["PORT"]).split())
    output = capfd.readouterr()
    assert status in (1, 2)
    assert way_out in output.err
    assert output.err.startswith("ostraka: ")
    assert output.err.count("\n") == 1, output.err
    assert output.out == ""
    marked = [path for path in workspace.rglob("ostraka.*") if path.parent.name != "store"]
    assert not marked, "a rejected command writes nothing"
    after = sorted(str(path) for path in workspace.rglob("*"))
    if typed.startswith("serve"):
        assert after == before
    assert [path for path in after if "new" not in path] == [p for p in before if "new" not in p]


def test_version_is_printed(capfd: pytest.CaptureFixture[str]) -> None:
    assert cli.run(["--version"]) == 0
    assert capfd.readouterr().out.startswith("ostraka 0.")


def test_cluster_command_explains_why_it_takes_no_store(capsys) -> None:
    assert cli.run(["admin", "scheme", "set", "4+2", "--dir", "store"]) == 2
    assert "restart `ostraka serve` with --scheme" in capsys.readouterr().err
