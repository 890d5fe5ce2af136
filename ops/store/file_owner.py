"""Preserves the ownership of a store's files when root runs a command on them."""

import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from placement.runtime.paths import is_directory


def switch_to_directory_owner(directory: Path) -> None:
    """If running as root, permanently switch to the user and group that own the directory.

    The service can then open the files that this process creates. Nothing changes if the directory
    is missing or owned by root. Raises PermissionError if the switch is not permitted.
    """
    if os.geteuid() != 0 or not is_directory(directory):
        return
    owner = directory.stat()
    if owner.st_uid == 0:
        return
    groups = _groups_of(owner.st_uid, owner.st_gid)
    os.setgroups(groups)
    os.setgid(owner.st_gid)
    os.setuid(owner.st_uid)


@contextmanager
def as_directory_owner(directory: Path) -> Iterator[None]:
    """If running as root, act as the directory's owner within the block, in all threads."""
    owner, groups, group = directory.stat(), os.getgroups(), os.getegid()
    with ExitStack() as undo:
        if os.geteuid() == 0 and owner.st_uid != 0:
            os.setgroups(_groups_of(owner.st_uid, owner.st_gid))
            undo.callback(os.setgroups, groups)
            os.setegid(owner.st_gid)
            undo.callback(os.setegid, group)
            os.seteuid(owner.st_uid)
            undo.callback(os.seteuid, 0)
        yield


def _groups_of(user: int, group: int) -> list[int]:
    """Return all groups of a user, since access to a drive may depend on any of them.

    A user id without a passwd entry gets only `group`.
    """
    import pwd

    try:
        return os.getgrouplist(pwd.getpwuid(user).pw_name, group)
    except KeyError:
        return [group]
