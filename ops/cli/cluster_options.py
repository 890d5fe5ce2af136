"""Options that say how to reach a cluster."""

import os
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

import typer

from ops.config.environment import CLUSTER_KEY_FILE, DIRECTORY, ETCD, ETCD_CA, ETCD_CERT, ETCD_KEY
from ops.config.errors import ConfigError
from ops.config.process_settings import ClusterSettings

Etcd = Annotated[
    list[str] | None,
    typer.Option(
        metavar="URL",
        envvar=ETCD,
        help="A member of etcd; repeat for each. Or @FILE, which lists them.",
    ),
]
EtcdCa = Annotated[
    Path | None, typer.Option(envvar=ETCD_CA, help="CA of etcd's certificates, PEM.")
]
EtcdCert = Annotated[
    Path | None, typer.Option(envvar=ETCD_CERT, help="Client certificate for etcd, PEM.")
]
EtcdKey = Annotated[Path | None, typer.Option(envvar=ETCD_KEY, help="Its private key, PEM.")]
KeyFile = Annotated[
    Path | None,
    typer.Option(
        metavar="FILE",
        envvar=CLUSTER_KEY_FILE,
        help="The cluster key: 32 random bytes, the same for every process of the cluster.",
    ),
]


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterOptions:
    """As they were given; each field is an option of that name."""

    etcd: Etcd = None
    etcd_ca: EtcdCa = None
    etcd_cert: EtcdCert = None
    etcd_key: EtcdKey = None
    cluster_key_file: KeyFile = None

    @classmethod
    def from_environment(cls) -> "ClusterOptions":
        """Where no option says anything."""
        told = os.environ
        ca, cert, key, file = (
            Path(told[name]) if told.get(name) else None
            for name in (ETCD_CA, ETCD_CERT, ETCD_KEY, CLUSTER_KEY_FILE)
        )
        return cls(
            etcd=told.get(ETCD, "").split(),
            etcd_ca=ca,
            etcd_cert=cert,
            etcd_key=key,
            cluster_key_file=file,
        )

    def settings(self) -> ClusterSettings:
        """What they lead to; without any, the cluster that this machine is part of by `ostraka up`. Raises
        ConfigError."""
        from ops.machine.directory import DIRECTORY_DEFAULT, MachineFolder
        from ops.store.cluster_settings import cluster_settings
        from ops.store.running_store import find_running_stores

        if not self.etcd and self.cluster_key_file is None:
            machine = MachineFolder(Path(os.environ.get(DIRECTORY) or DIRECTORY_DEFAULT))
            if machine.settings() is not None:
                return machine.cluster_settings()
            if find_running_stores():
                raise ConfigError(
                    "this is for clusters, and the store here is one of `ostraka serve`: `ostraka admin status`"
                    " shows its drives. For a cluster, name etcd's members: --etcd URL, once for each"
                )

        return cluster_settings(
            self.etcd or [], self.etcd_ca, self.etcd_cert, self.etcd_key, self.cluster_key_file
        )
