"""The names of all environment variables that Ostraka reads."""

from collections.abc import Iterable

from ops.config.errors import ConfigError

LIFECYCLE_DAY_SECONDS = "OSTRAKA_LIFECYCLE_DAY_SECONDS"
"""The length of a day in lifecycle rules, in seconds. Tests shorten it."""
SCRUB_PASS_SECONDS = "OSTRAKA_SCRUB_PASS_SECONDS"  # noqa: S105 - not a password
"""The time in which the keeper verifies every shard once, in seconds."""
SNAPSHOT_SECONDS = "OSTRAKA_SNAPSHOT_SECONDS"
"""The interval between full snapshots of the metadata on the drives, in seconds."""
HUNG_SECONDS = "OSTRAKA_HUNG_SECONDS"
"""The time without a heartbeat after which a supervisor restarts a process, in seconds."""
NODE_PROCESSES = "OSTRAKA_NODE_PROCESSES"
"""The number of processes among which a node divides its drives."""
CANARY_SECONDS = "OSTRAKA_CANARY_SECONDS"
"""The interval between the canary's test requests, in seconds. 0 turns the canary off."""
ADDRESSES = "POD_ADDRESSES"
"""The IP addresses of the pod. The name has no prefix, so that earlier releases do not reject it."""
ROTATED_SECRETS = "POD_ROTATED_SECRETS"
"""The directory in which the chart mounts the successors of root's keys and of the cluster key."""
POD_ACCESS_KEY = "POD_ROOT_ACCESS_KEY"
"""The access key that the chart gave the pod. A command that is given another one keeps it."""
ROOT_ACCESS_KEY = "OSTRAKA_ROOT_ACCESS_KEY"
ROOT_SECRET_KEY = "OSTRAKA_ROOT_SECRET_KEY"  # noqa: S105 - the variable's name
ROOT_ACCESS_KEY_FILE = "OSTRAKA_ROOT_ACCESS_KEY_FILE"
ROOT_SECRET_KEY_FILE = "OSTRAKA_ROOT_SECRET_KEY_FILE"  # noqa: S105 - the variable's name
SESSION_TOKEN = "OSTRAKA_SESSION_TOKEN"  # noqa: S105 - the variable's name
SOURCE_ACCESS_KEY = "OSTRAKA_SOURCE_ACCESS_KEY"
SOURCE_SECRET_KEY = "OSTRAKA_SOURCE_SECRET_KEY"  # noqa: S105 - the variable's name
SOURCE_ACCESS_KEY_FILE = "OSTRAKA_SOURCE_ACCESS_KEY_FILE"
SOURCE_SECRET_KEY_FILE = "OSTRAKA_SOURCE_SECRET_KEY_FILE"  # noqa: S105 - the variable's name
SOURCE_SESSION_TOKEN = "OSTRAKA_SOURCE_SESSION_TOKEN"  # noqa: S105 - the variable's name
SOURCE_SESSION_TOKEN_FILE = "OSTRAKA_SOURCE_SESSION_TOKEN_FILE"  # noqa: S105 - the variable's name
ETCD = "OSTRAKA_ETCD"
CLUSTER_KEY_FILE = "OSTRAKA_CLUSTER_KEY_FILE"
ETCD_CA = "OSTRAKA_ETCD_CA"
ETCD_CERT = "OSTRAKA_ETCD_CERT"
ETCD_KEY = "OSTRAKA_ETCD_KEY"
ETCD_SERVER_NAME = "OSTRAKA_ETCD_SERVER_NAME"
METADATA = "OSTRAKA_METADATA"
METADATA_CA = "OSTRAKA_METADATA_CA"
METADATA_PASSWORD = "OSTRAKA_METADATA_PASSWORD"  # noqa: S105 - the variable's name
METADATA_PASSWORD_FILE = "OSTRAKA_METADATA_PASSWORD_FILE"  # noqa: S105 - the variable's name
DIRECTORY = "OSTRAKA_DIR"
BUCKETS = "OSTRAKA_BUCKETS"
MACHINE = "POD_MACHINE"
NODE_CA = "OSTRAKA_NODE_CA"
NODE_CERT = "OSTRAKA_NODE_CERT"
NODE_KEY = "OSTRAKA_NODE_KEY"
PLAIN_SHARD_TRANSFERS = "OSTRAKA_PLAIN_SHARD_TRANSFERS"
TRUSTED_PROXIES = "OSTRAKA_TRUSTED_PROXIES"
USE_PROXY = "OSTRAKA_USE_PROXY"
LOG_LEVEL = "OSTRAKA_LOG_LEVEL"
LOG_FORMAT = "OSTRAKA_LOG_FORMAT"
COSI_ENDPOINT = "COSI_ENDPOINT"
"""The socket of the COSI driver. The COSI specification defines this name."""

KNOWN_VARIABLES = frozenset(value for name, value in list(globals().items()) if name.isupper())
"""Every variable that is named above."""


def reject_unknown_variables(names: Iterable[str]) -> None:
    """Raise ConfigError for an unknown `OSTRAKA_` variable, which is probably a typing mistake."""
    for name in sorted(names):
        if name.upper().startswith("OSTRAKA_") and name not in KNOWN_VARIABLES:
            raise ConfigError(f"unknown environment variable {name}. Correct its name or unset it")
