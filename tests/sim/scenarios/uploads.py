"""Scenarios: multipart uploads."""

from tests.sim import uploads
from tests.sim.model import InvariantViolation
from tests.sim.scenarios.context import ScenarioContext, scenario
from tests.sim.scenarios.groups import SWEPT_SECONDS
from tests.sim.workload import Client


@scenario("completions_ignore_the_parts", sweeps=False)
async def a_part_is_replaced_while_its_completion_begins(context: ScenarioContext) -> None:
    """The replaced part is garbage, and must not become part of the object."""
    slow, quick = context.client(0), context.client(1)
    upload = await begin_with_part(quick)
    trap = context.set_trap("upload", "held")
    completing = context.start(uploads.complete_shared(slow, upload))
    await context.wait_for_trap(trap)
    await uploads.put_part(quick, upload)
    trap.released.set()
    await completing
    await context.sleep(8.0)
    await quick.get("k0")


@scenario("parts_ignore_the_upload", settles=True, sweeps=False)
async def part_arrives_after_the_completion(context: ScenarioContext) -> None:
    """The part must not be committed, because its upload has ended."""
    slow, quick = context.client(0), context.client(1)
    upload = await begin_with_part(quick)
    trap = context.set_trap("part", "held")
    putting = context.start(uploads.put_part(slow, upload, 2))
    await context.wait_for_trap(trap)
    await uploads.complete_shared(quick, upload)
    trap.released.set()
    await putting


@scenario("parts_ignore_claims")
async def part_arrives_after_the_sweep(context: ScenarioContext) -> None:
    """The commit must fail because its shards were swept, and the shards must be written again."""
    slow, quick = context.client(0), context.client(1)
    upload = await uploads.begin(quick, "k0")
    assert upload is not None
    trap = context.set_trap("part", "held")
    putting = context.start(uploads.put_part(slow, upload))
    await context.wait_for_trap(trap)
    await context.sleep(SWEPT_SECONDS)
    trap.released.set()
    await putting
    await uploads.complete_shared(quick, upload)
    await quick.get("k0")


@scenario("unused_parts_are_not_queued", sweeps=False)
async def unused_parts_are_deleted_without_a_sweep(context: ScenarioContext) -> None:
    """The completion must queue the unused parts as garbage."""
    client = context.client()
    upload = await begin_with_part(client)
    await uploads.put_part(client, upload, 2)
    parts = await context.parts()
    await uploads.complete_shared(client, upload, 1)
    await context.sleep(10.0)
    if len([ref for ref in parts if context.drives_of(ref.blob)]) != 1:
        raise InvariantViolation("a part that the object does not use still has shards")


@scenario("copies_keep_whole_uploads", settles=True)
async def copied_upload_has_an_uncommitted_part(context: ScenarioContext) -> None:
    """The copy must keep only the object's parts, not every blob that was uploaded for it."""
    slow, quick = context.client(0), context.client(1)
    upload = await begin_with_part(quick)
    context.set_trap("part", "killed before")
    await uploads.put_part(slow, upload, 2)
    context.world.gateways[0] = context.world.start_gateway(0)
    await context.gateway(0).ready
    await uploads.complete_shared(quick, upload)
    await quick.copy_of("k0", "k1")
    await quick.delete_keys(["k0"])
    await context.sleep(SWEPT_SECONDS)
    await quick.get("k1")


@scenario("completions_are_not_kept", keepers=0)
async def completion_is_requested_twice(context: ScenarioContext) -> None:
    """Both requests must get the same response."""
    client = context.client()
    upload = await begin_with_part(client)
    response, operation = await uploads.complete(client, upload, 1)
    client.record_completion(operation, response, upload)
    again = await uploads.send_completion(client, upload, 1)
    if (again.status, again.etag) != (response.status, response.etag):
        raise InvariantViolation(
            f"the completion returned {response.status}, but its repetition returned {again.code}"
        )


@scenario("completions_are_not_kept", keepers=0)
async def completion_response_is_lost_and_object_is_copied_and_deleted(
    context: ScenarioContext,
) -> None:
    """Only the upload's record proves the completion. The client must not get NoSuchUpload."""
    slow, quick = context.client(0), context.client(1)
    upload = await begin_with_part(slow)
    trap = context.set_trap("finish", "lost", 3.0)
    completing = context.start(uploads.complete(slow, upload, 1))
    await context.wait_for_trap(trap)
    await context.sleep(0.5)
    await quick.copy_of("k0", "k1")
    for key in ("k0", "k1"):
        await quick.delete_keys([key])
    response, operation = await completing
    if response.status != 200:
        raise InvariantViolation(f"a completion that was applied returned {response.code}")
    slow.record_write(operation, response)


@scenario("rejected_completions_do_not_reopen", keepers=0)
async def completion_fails_its_precondition(context: ScenarioContext) -> None:
    """The upload must accept parts again."""
    slow, quick = context.client(0), context.client(1)
    upload = await begin_with_part(slow)
    trap = context.set_trap("finish", "held")
    completing = context.start(uploads.complete(slow, upload, 1, "*"))
    await context.wait_for_trap(trap)
    await quick.put(key="k0")
    trap.released.set()
    response, operation = await completing
    slow.record_completion(operation, response, upload)
    again = await uploads.put_part(quick, upload)
    if (response.status, again.status) != (412, 200):
        raise InvariantViolation(
            f"after a completion with status {response.status}, a part returned {again.status} "
            f"{again.code}"
        )


@scenario("interrupted_completions_block", keepers=0)
async def a_gateway_dies_within_a_completion(context: ScenarioContext) -> None:
    """Another gateway must be able to resume the completion."""
    slow, quick = context.client(0), context.client(1)
    upload = await begin_with_part(quick)
    context.set_trap("upload", "killed")
    response, operation = await uploads.complete(slow, upload, 1)
    context.world.gateways[0] = context.world.start_gateway(0)
    await context.gateway(0).ready
    again = await uploads.send_completion(quick, upload, 1)
    quick.record_completion(operation, again, upload)
    if (response.status, again.status) != (0, 200):
        raise InvariantViolation(
            f"after status {response.status}, the repeated completion returned {again.code}"
        )


async def begin_with_part(client: Client) -> uploads.Upload:
    """Create an upload and write its first part."""
    upload = await uploads.begin(client, "k0")
    assert upload is not None
    await uploads.put_part(client, upload)
    return upload
