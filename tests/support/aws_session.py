"""One boto3 session for all tests, because loading the service models takes longer than most
requests.
"""

import boto3

SESSION = boto3.session.Session()
