"""Loads the AWS CLI and the service models into the fork server of `botocore_programs`."""

import functools
import gc

import awscli.clidriver
import awscli.handlers  # noqa: F401
import boto3.s3.transfer  # noqa: F401
import botocore.session
from botocore.loaders import JSONFileLoader

_load_file = functools.cache(JSONFileLoader().load_file)
JSONFileLoader.load_file = lambda _, path: _load_file(path)
for service in ("s3", "iam"):
    botocore.session.get_session().create_client(
        service, "us-east-1", aws_access_key_id="unused", aws_secret_access_key="unused"
    )
gc.freeze()  # otherwise each child's first collection would copy all shared pages
