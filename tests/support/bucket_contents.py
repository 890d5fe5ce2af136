"""Reads the contents of a bucket for comparison."""

from typing import Any

from tests.support.health_oracle import check_health
from tests.support.store_process import StoreProcess
from tests.support.waiting import eventually


def contents(s3: Any) -> dict[str, bytes]:
    listed = s3.list_objects_v2(Bucket="bucket")["Contents"]
    return {
        one["Key"]: s3.get_object(Bucket="bucket", Key=one["Key"])["Body"].read() for one in listed
    }


def settle(store: StoreProcess) -> None:
    eventually(lambda: not store.admin("status")["moving"], 60)
    check_health(store)
