"""Scenarios: appends that race, lose their response, and share their data with other records."""

from gateway.metadata.objects import appends
from tests.sim.appends import BUCKET, AppendWorkload
from tests.sim.model import InvariantViolation
from tests.sim.scenarios.context import ScenarioContext, scenario


async def _start_log(context: ScenarioContext, count: int) -> AppendWorkload:
    """Write a log of `count` equal appends."""
    logs, client = AppendWorkload(context.world), context.client()
    await logs.create_bucket()
    client.sizes = (5_000,)
    for _ in range(count):
        assert (await logs.append(client, "log0")).status == 200
    return logs


@scenario("appends_ignore_the_object", sweeps=False)
async def append_commits_after_another(context: ScenarioContext) -> None:
    """Both begin at the same offset, so the later one must fail."""
    logs = await _start_log(context, 2)
    trap = context.set_trap("object", "held")
    slow = context.start(logs.append(context.client(0), "log0"))
    await context.wait_for_trap(trap)
    assert (await logs.append(context.client(1), "log0")).status == 200
    trap.released.set()
    assert (await slow).code == "InvalidWriteOffset"
    await logs.check_logs()


@scenario("appends_ignore_the_object", sweeps=False)
async def tags_change_during_an_append(context: ScenarioContext) -> None:
    """The append must succeed, and must not undo the change."""
    logs, client = await _start_log(context, 2), context.client(1)
    trap = context.set_trap("object", "held")
    slow = context.start(logs.append(context.client(0), "log0"))
    await context.wait_for_trap(trap)
    tags = b"<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>"
    await client.send("PUT", f"/{BUCKET}/log0?tagging", tags, client.digest_of(tags))
    trap.released.set()
    assert (await slow).status == 200
    if "x-amz-tagging-count" not in (await client.send("GET", f"/{BUCKET}/log0")).headers:
        raise InvariantViolation("the append has undone the change of the tags")
    await logs.check_logs()


@scenario("appends_are_proven_by_their_manifest", sweeps=False)
async def append_loses_its_request_and_then_a_race(context: ScenarioContext) -> None:
    """The winner's record names the same manifest, which must not count as proof of the commit."""
    appends.INLINE_PARTS_MAX = 2  # type: ignore[misc]
    logs = await _start_log(context, 3)
    appends.INLINE_PARTS_MAX = 32  # type: ignore[misc]
    slow, quick = context.client(0), context.client(1)
    slow.sizes = quick.sizes = (700,)
    trap = context.set_trap("object", "dropped", 3.0)
    losing = context.start(logs.append(slow, "log0"))
    await context.wait_for_trap(trap)
    assert (await logs.append(quick, "log0")).status == 200
    await losing
    await logs.check_logs()


@scenario("appends_hold_no_base", "claims_keep_the_base", nodes=5, window_seconds=2.0, settles=True)
async def appended_data_lives_as_long_as_a_record_uses_it(context: ScenarioContext) -> None:
    """A copy keeps what later merges replace, a drain moves it all, and deletes free it all."""
    appends.INLINE_PARTS_MAX = 4  # type: ignore[misc]
    logs, client = await _start_log(context, 7), context.client()
    assert b"<CopyObjectResult" in (await logs.copy(client, "log0")).body
    for _ in range(24):
        await logs.append(client, "log0")
    await context.sleep(50.0)
    drive = await context.drive_of_some_shard()
    await context.drain(drive)
    await context.faults.wait_until_settled()
    if not await context.remove(drive):
        raise InvariantViolation("the drained drive cannot be removed")
    await logs.check_logs()
    await logs.delete("log0")
    await context.sleep(20.0)
    await logs.read(client, "log0.copy", must_succeed=True)
    await logs.check_space_is_reclaimed()
