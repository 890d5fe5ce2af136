"""The command tree of `ostraka admin`."""

import typer

from ops.cli.admin import (
    accounts,
    administrators,
    adopt,
    backup,
    cluster,
    doctor,
    drives,
    iam,
    leaked_keys,
    limits,
    migrate,
    objects,
    offsite,
    rebuild,
    reencoding,
    requests,
    rotation,
    schemes,
    sites,
    speedtest,
    status,
    targets,
)
from ops.cli.admin.bucket_history import changes, deleted, rewind
from ops.cli.admin.bucket_history import settings as history
from ops.cli.admin.ldap import commands as ldap
from ops.cli.admin.ldap import keys as ldap_keys
from ops.cli.admin.maintenance import commands as maintenance
from ops.cli.admin.options import command
from ops.cli.admin.rate_limits.commands import limit_app
from ops.cli.errors import ErrorReportingGroup

admin = typer.Typer(
    cls=ErrorReportingGroup,
    help="Inspect and administer a store.\n\n"
    "These commands find a store that runs on this machine. For another one,"
    " give --url, and set OSTRAKA_ROOT_ACCESS_KEY and OSTRAKA_ROOT_SECRET_KEY"
    " to the keys of root, an administrator or an observer.",
    no_args_is_help=True,
)

for name, function in (
    ("init", cluster.init),
    ("key", cluster.key),
    ("migrate", migrate.migrate),
    ("status", status.status),
    ("ok-to-stop", maintenance.ok_to_stop),
    ("trace", requests.trace),
    ("top", requests.top),
    ("doctor", doctor.doctor),
    ("speedtest", speedtest.run_speedtest),
):
    command(admin, name)(function)

command(iam.access_key_app, "show")(leaked_keys.show_access_key)
command(iam.access_key_app, "revoke")(leaked_keys.revoke_access_key)
command(drives.app, "adopt")(adopt.adopt)
command(limits.bucket_app, "scheme")(schemes.bucket_scheme)
command(limits.bucket_app, "reencode")(reencoding.reencode_bucket)
command(limits.bucket_app, "history")(history.bucket_history)
command(limits.bucket_app, "rewind")(rewind.rewind_bucket)
command(limits.bucket_app, "purge")(history.purge_key)
command(limits.bucket_app, "changes")(changes.list_changes)
command(limits.bucket_app, "deleted")(deleted.list_deleted)
command(limits.bucket_app, "undelete")(deleted.undelete_bucket)
command(limits.bucket_app, "discard")(deleted.discard_bucket)
limits.bucket_app.add_typer(limits.bucket_quota_app, name="quota")
limits.bucket_app.add_typer(history.snapshot_app, name="snapshot")
accounts.account_app.add_typer(limits.account_quota_app, name="quota")
ldap.app.add_typer(ldap_keys.app, name="key")
cluster.scheme_app.add_typer(schemes.class_app, name="class")

for name, group in (
    ("account", accounts.account_app),
    ("kms-key", accounts.kms_key_app),
    ("bucket", limits.bucket_app),
    ("drive", drives.app),
    ("node", cluster.node_app),
    ("map", cluster.map_app),
    ("scheme", cluster.scheme_app),
    ("object", objects.app),
    ("rebuild", rebuild.rebuild_app),
    ("orphans", rebuild.orphans_app),
    ("metadata", cluster.metadata_app),
    ("user", iam.user_app),
    ("access-key", iam.access_key_app),
    ("administrator", administrators.app),
    ("group", iam.group_app),
    ("role", iam.role_app),
    ("policy", iam.policy_app),
    ("ldap", ldap.app),
    ("limit", limit_app),
    ("settings", limits.settings_app),
    ("destination", targets.destination_app),
    ("remote", targets.remote_app),
    ("replication", targets.replication_app),
    ("site", sites.app),
    ("offsite", offsite.app),
    ("secrets", rotation.app),
    ("backup", backup.backup_app),
    ("clock", doctor.clock_app),
    ("upgrade", maintenance.upgrade_app),
):
    admin.add_typer(group, name=name)
