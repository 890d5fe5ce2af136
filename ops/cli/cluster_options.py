"""The options that specify how to reach a cluster."""

import os
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

import msgspec
import typer

from ops.config.database import DatabaseOptions
from ops.config.environment import CLUSTER_KEY_FILE, DIRECTORY, ETCD, ETCD_CA, ETCD_CERT, ETCD_KEY
from ops.config.errors import ConfigError
from ops.config.process_settings import ClusterSettings

Etcd = Annotated[
    list[str] | None,
    typer.Option(
        metavar="URL",
        envvar=ETCD,
        help="URL of an etcd member. Repeat for each member, or give @FILE with a list of them.",
    ),
]
EtcdCa = Annotated[
    Path | None, typer.Option(envvar=ETCD_CA, help="CA of etcd's certificates, in PEM format.")
]
EtcdCert = Annotated[
    Path | None, typer.Option(envvar=ETCD_CERT, help="Client certificate for etcd, in PEM format.")
]
EtcdKey = Annotated[
    Path | None,
    typer.Option(
        envvar=ETCD_KEY, help="Private key of the client certificate for etcd, in PEM format."
    ),
]
KeyFile = Annotated[
    Path | None,
    typer.Option(
        metavar="FILE",
        envvar=CLUSTER_KEY_FILE,
        help="File with the cluster key: 32 random bytes, the same for every process of the "
        "cluster.",
    ),
]


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterOptions:
    """The unvalidated command-line options for reaching a cluster."""

    etcd: Etcd = None
    etcd_ca: EtcdCa = None
    etcd_cert: EtcdCert = None
    etcd_key: EtcdKey = None
    cluster_key_file: KeyFile = None

    @classmethod
    def from_environment(cls) -> ClusterOptions:
        environment = os.environ
        ca, cert, key, file = (
            Path(environment[name]) if environment.get(name) else None
            for name in (ETCD_CA, ETCD_CERT, ETCD_KEY, CLUSTER_KEY_FILE)
        )
        return cls(
            etcd=environment.get(ETCD, "").split(),
            etcd_ca=ca,
            etcd_cert=cert,
            etcd_key=key,
            cluster_key_file=file,
        )

    def settings_with(self, database: DatabaseOptions) -> ClusterSettings:
        """Return the cluster settings, including any PostgreSQL address. Raises ConfigError."""
        return msgspec.structs.replace(self.settings(), database=database.address())

    def settings(self) -> ClusterSettings:
        """Validate the options and read the cluster key. Raises ConfigError.

        Without options, use the cluster that this machine joined with `ostraka up`.
        """
        from ops.machine.directory import DIRECTORY_DEFAULT, MachineDirectory
        from ops.store.cluster_settings import cluster_settings
        from ops.store.running_store import find_running_stores

        if not self.etcd:
            machine = MachineDirectory(Path(os.environ.get(DIRECTORY) or DIRECTORY_DEFAULT))
            if self.cluster_key_file is None and machine.settings() is not None:
                return machine.cluster_settings()
            if find_running_stores():
                raise ConfigError(
                    "this command is for clusters, but the store here is run by `ostraka serve`. "
                    "`ostraka admin status` shows its drives. To reach a cluster, give --etcd URL "
                    "for each etcd member"
                )

        return cluster_settings(
            self.etcd or [], self.etcd_ca, self.etcd_cert, self.etcd_key, self.cluster_key_file
        )
