"""One boto3 session for all tests, because loading the service models takes longer than most
requests.
"""

from typing import Any

import boto3
import botocore.regions
import botocore.session
from botocore.config import Config
from botocore.endpoint_provider import EndpointProvider

_botocore_session = botocore.session.get_session()
# The search for proxies iterates over `os.environ`. That raises a KeyError if another thread removes
# a variable, as every command that runs in this process does.
_botocore_session.set_default_client_config(Config(proxies={}))
SESSION = boto3.session.Session(botocore_session=_botocore_session)

_providers: dict[int, tuple[EndpointProvider, Any]] = {}


def _shared_endpoint_provider(ruleset_data: Any, **arguments: Any) -> EndpointProvider:
    """Parse each service's endpoint rules once. That is most of the cost of creating a client."""
    if id(ruleset_data) not in _providers:
        # The reference to the rules keeps their id from being reused.
        _providers[id(ruleset_data)] = EndpointProvider(ruleset_data, **arguments), ruleset_data
    return _providers[id(ruleset_data)][0]


botocore.regions.EndpointProvider = _shared_endpoint_provider
