"""A process raises its file descriptor limit to the maximum and reports the result."""

import resource

from placement.runtime.descriptors import LIMIT_MAX, raise_descriptor_limit


def test_descriptor_limit_is_raised_to_the_system_maximum() -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(soft, 512), hard))
    try:
        allowed = raise_descriptor_limit()
        assert allowed == resource.getrlimit(resource.RLIMIT_NOFILE)[0]
        assert allowed == (LIMIT_MAX if hard == resource.RLIM_INFINITY else min(hard, LIMIT_MAX))
        assert raise_descriptor_limit() == allowed
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
