"""The etcd implementation of `Metastore`. Use `open_etcd`. No other package uses gRPC."""

from placement.metastore.etcd.maintenance import Alarm, AlarmKind, Maintenance, MemberStatus
from placement.metastore.etcd.member_api import EtcdMember, MemberApi
from placement.metastore.etcd.options import EtcdOptions, read_endpoints_file
from placement.metastore.etcd.store import EtcdMetastore, open_etcd
from placement.metastore.etcd.versions import RECOMMENDED_VERSIONS, worst_known_bug
from placement.metastore.etcd.write_limit import headroom_bytes, write_limit_bytes

__all__ = [
    "RECOMMENDED_VERSIONS",
    "Alarm",
    "AlarmKind",
    "EtcdMember",
    "EtcdMetastore",
    "EtcdOptions",
    "Maintenance",
    "MemberApi",
    "MemberStatus",
    "headroom_bytes",
    "open_etcd",
    "read_endpoints_file",
    "worst_known_bug",
    "write_limit_bytes",
]
