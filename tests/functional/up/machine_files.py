"""The kinds of files that `ostraka up` keeps in a machine's directory.

Every new kind of file needs a row in `MACHINE_KINDS`: a file without one fails the tests. The files on drives are the
same as those of `serve`, and are listed in stored_files.py.
"""

import re
import shutil
from pathlib import Path

from tests.functional.stored_files import Kind, all_of, fields_of, parts_of


def _leave_temporary_file(directory):
    shutil.copy(directory / "state.json", directory / "state.json.tmp")


def _leave_log(directory):
    (directory / "log").write_text("written when `up` runs in a terminal\n")


def _leave_crash_record(directory):
    (directory / "etcd/member/last-crash.json").write_text('{"cause":"data","count":1}\n')


def _leave_replaced_member(directory):
    (directory / "etcd/removed-1/snap").mkdir(parents=True, exist_ok=True)
    shutil.copy(directory / "etcd/member/snap/db", directory / "etcd/removed-1/snap/db")


def _leave_unfinished_database(directory):
    shutil.copy(directory / "etcd/member/snap/db", directory / "etcd/member/snap/db.tmp.1")


OWN_KINDS = (
    Kind("settings", r"machine\.json"),
    Kind("state", r"state\.json"),
    Kind("spare copies", r"spare\.json"),
    Kind("endpoints", r"etcd\.members"),
    Kind("copy of the endpoints", r"etcd\.members\.json"),
    Kind("cluster key", r"cluster\.key"),
    Kind("credentials", r"credentials\.json", fields_of),
    Kind("authority", r"tls/ca\.crt"),
    Kind("authority's key", r"tls/ca\.key"),
    Kind("certificate", r"tls/tls\.crt"),
    Kind("certificate's key", r"tls/tls\.key"),
    Kind("etcd's certificate", r"tls/etcd\.(crt|link)", all_of),
    Kind("CAs that etcd has read", r"tls/etcd-ca\.crt", all_of),
    Kind("crash record", r"etcd/member/last-crash\.json", all_of, create=_leave_crash_record),
    Kind("replaced member", r"etcd/removed-\d+/.+", all_of, create=_leave_replaced_member),
    Kind("invitation", r"invitations/[0-9a-f]{64}", all_of),
    Kind("log", r"log", all_of, create=_leave_log),
    Kind(
        "unfinished small file",
        r"(?!etcd/(removed|member/(wal|snap))).*\.tmp",
        all_of,
        create=_leave_temporary_file,
    ),
)
ETCD_KINDS = (
    Kind("etcd's database", r"etcd/member/snap/db", parts_of),
    Kind("etcd's log", r"etcd/member/wal/[0-9a-f-]+\.wal", parts_of),
    Kind("etcd's snapshot", r"etcd/member/snap/[0-9a-f-]+\.snap", parts_of),
    Kind("etcd's next log", r"etcd/member/wal/\d\.tmp", all_of),
    Kind(
        "etcd's leftovers",
        r"etcd/member/(snap/(db\.tmp.*|tmp\d+|.*\.snap\.db)|.*\.broken)",
        all_of,
        create=_leave_unfinished_database,
    ),
)
MACHINE_KINDS = OWN_KINDS + ETCD_KINDS


def machine_files(directory):
    """Return the files of a machine's directory by kind. Raise AssertionError for a file without a row."""
    files: dict[Kind, list[Path]] = {}
    for path in sorted(directory.rglob("*")):
        if path.is_file():
            name = str(path.relative_to(directory))
            found = [kind for kind in MACHINE_KINDS if re.fullmatch(kind.pattern, name)]
            assert len(found) == 1, f"{name} needs one row in MACHINE_KINDS, has {found}"
            files.setdefault(found[0], []).append(path)
    return files
