"""One boto3 session for all tests: it reads the models of its services once, which takes longer than most
requests."""

import boto3

SESSION = boto3.session.Session()
