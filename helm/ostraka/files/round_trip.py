"""The check behind `helm test`: writes, reads, lists and deletes objects through the service."""

import os
import secrets
import sys

import botocore.session
from botocore.config import Config

from ops.config.credentials import credentials_from_environment


def main() -> None:
    """Round-trip a small and a large object, and raise on the first unexpected response."""
    root = credentials_from_environment(os.environ) or sys.exit("root's keys are not set")
    client = botocore.session.get_session().create_client(
        "s3",
        endpoint_url=os.environ["S3_ENDPOINT"],
        region_name=os.environ["REGION"],
        aws_access_key_id=root.access_key,
        aws_secret_access_key=root.secret_key,
        verify=next(filter(os.path.exists, [os.environ.get("CA_FILE", "")]), None),
        config=Config(s3={"addressing_style": "path"}),
    )
    bucket = "helm-test-" + secrets.token_hex(8)
    client.create_bucket(Bucket=bucket)
    try:
        for size in (1000, 3_000_000):
            body, key = secrets.token_bytes(size), f"{size}"
            client.put_object(Bucket=bucket, Key=key, Body=body)
            try:
                assert client.get_object(Bucket=bucket, Key=key)["Body"].read() == body
                listed = client.list_objects_v2(Bucket=bucket)["Contents"]
                assert [(entry["Key"], entry["Size"]) for entry in listed] == [(key, size)]
            finally:
                client.delete_object(Bucket=bucket, Key=key)
            print(f"{size} bytes: written, read, listed, deleted")
    finally:
        client.delete_bucket(Bucket=bucket)


if __name__ == "__main__":
    main()
