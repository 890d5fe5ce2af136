"""The etcd implementation of `Metastore`. Use `open_etcd`. No other package uses gRPC."""

from placement.metastore.etcd.maintenance import Alarm, AlarmKind, Maintenance, MemberStatus
from placement.metastore.etcd.member_api import EtcdMember, MemberApi
from placement.metastore.etcd.options import EtcdOptions, listed_endpoints
from placement.metastore.etcd.store import EtcdMetastore, open_etcd
from placement.metastore.etcd.versions import NEEDED, fault_of
from placement.metastore.etcd.write_limit import headroom_bytes, write_limit_bytes

__all__ = [
    "NEEDED",
    "Alarm",
    "AlarmKind",
    "EtcdMember",
    "EtcdMetastore",
    "EtcdOptions",
    "Maintenance",
    "MemberApi",
    "MemberStatus",
    "fault_of",
    "headroom_bytes",
    "listed_endpoints",
    "open_etcd",
    "write_limit_bytes",
]
