"""Two processes of an old primary may learn of a promotion at once."""

import pytest
from msgspec.structs import replace

from gateway.metadata.errors import SiteError
from gateway.metadata.sites.records import Position, SiteRecord, SiteRole, SiteState, Takeover
from tests.support.doubles.metadata_doubles import Rig


async def test_only_the_same_promotion_may_be_applied_twice() -> None:
    roles = Rig().metadata.site_roles
    state = SiteState(site_id=b"a", role=SiteRole.PRIMARY, address="")
    peer = replace(state, generation=2, takeover=Takeover(confirmed=Position(), start=Position()))
    await roles.save(None, SiteRecord(state=state, secret=b"", region=""))
    before = await roles.read()
    assert before
    assert await roles.yield_to(before, peer)
    demoted = await roles.read()
    assert await roles.yield_to(before, peer)
    assert await roles.read() == demoted
    with pytest.raises(SiteError):
        await roles.yield_to(before, replace(peer, generation=3))
