"""Rotates root's keys, and updates the files that hold them."""

from gateway.metadata.identities.credentials import CredentialFactory
from gateway.metadata.identities.root_keys import (
    change_root_keys,
    read_root_account,
    read_root_keys,
)
from ops.config.credentials import Credentials, Secret
from ops.errors import OperationFailed
from ops.rotation.delivery import update_copies_on_drives
from ops.rotation.steps import RotationContext
from ops.store.file_owner import as_directory_owner
from ops.store.root_credentials import write_credentials
from placement.runtime.paths import path_exists


async def rotate_root_keys(context: RotationContext, *, finish: bool) -> Credentials:
    """Give root a second key, or with `finish` retire the first. Return the newer one."""
    context.require_finished_upgrade()
    metastore, factory = context.clients.metastore, context.clients.metadata.credentials
    root, _ = await read_root_account(metastore)
    is_rotating = len(root.access_keys) > 1
    if finish and not is_rotating:
        if not root.retired_keys:
            raise OperationFailed("root has only one key, so there is none to retire")
        context.report("the last rotation had finished already, so nothing changes")
    elif not is_rotating:
        await change_root_keys(metastore, factory, keep=1, add=True)
    newest = await save_newest_root_key(context, factory)
    if finish and is_rotating:
        await change_root_keys(metastore, factory, keep=1, add=False)
    return newest


async def save_newest_root_key(context: RotationContext, factory: CredentialFactory) -> Credentials:
    """Return root's newest key, and write it to this machine's credentials.json if there is one."""
    access_key, secret = next(
        iter((await read_root_keys(context.clients.metastore, factory)).items())
    )
    newest = Credentials(access_key, Secret(secret))
    directory = context.directory
    if directory is not None and path_exists(file := directory / "credentials.json"):
        with as_directory_owner(directory):
            write_credentials(file, newest)
    if context.serve_directory is not None:
        for failure in update_copies_on_drives(context.serve_directory):
            context.report(f"warning: {failure}")
    return newest
