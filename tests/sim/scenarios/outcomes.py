"""Scenarios: transactions whose outcome is unknown."""

from tests.sim import uploads
from tests.sim.model import InvariantViolation
from tests.sim.scenarios.context import ScenarioContext, scenario

LOST_SECONDS = 25.0
"""A time longer than the retry limit of a transaction."""


@scenario("replaced_commits_are_not_recognized", "failed_retries_are_treated_as_certain", keepers=0)
async def commit_response_is_lost_and_object_is_replaced(context: ScenarioContext) -> None:
    """The writer used If-None-Match and succeeded, so it must not get PreconditionFailed."""
    slow, quick = context.client(0), context.client(1)
    trap = context.set_trap("object", "lost", 3.0)
    writing = context.start(slow.put("*", "k0"))
    await context.wait_for_trap(trap)
    await context.sleep(1.0)
    await quick.get("k0")
    await quick.put(key="k0")
    await writing


@scenario("lost_responses_count_as_failures", keepers=0)
async def commit_response_is_lost(context: ScenarioContext) -> None:
    """The retry must not fail because of the writer's own first attempt."""
    slow, quick = context.client(0), context.client(1)
    trap = context.set_trap("object", "lost", 1.0)
    writing = context.start(slow.put("*", "k0"))
    await context.wait_for_trap(trap)
    await context.sleep(0.5)
    await quick.get("k0")
    await writing


@scenario("shards_are_discarded_after_unknown_outcomes", keepers=0)
async def all_commit_responses_are_lost(context: ScenarioContext) -> None:
    """The commit was applied, so the gateway must not delete its shards."""
    slow, quick = context.client(0), context.client(1)
    trap = context.set_trap("object", "lost all, first applied", LOST_SECONDS)
    writing = context.start(slow.put(key="k0"))
    await context.wait_for_trap(trap)
    await writing
    await quick.get("k0")
    await context.sleep(LOST_SECONDS)


@scenario("garbage_entries_expire_at_once", sweeps=False)
async def commit_is_retried_after_its_shards_are_deleted(context: ScenarioContext) -> None:
    """The first attempt was applied and the object deleted. The retry must not bring it back."""
    slow, quick = context.client(0), context.client(1)
    trap = context.set_trap("object", "lost", 14.0)
    writing = context.start(slow.put(key="k0"))
    await context.wait_for_trap(trap)
    await context.sleep(1.0)
    await quick.delete_keys(["k0"])
    await writing
    await quick.get("k0")


@scenario("shared_groups_do_not_prove_commits", keepers=0)
async def commit_response_is_lost_and_object_is_renamed_and_deleted(
    context: ScenarioContext,
) -> None:
    """The object was deleted under another key. The retry must not bring it back."""
    slow, quick = context.client(0), context.client(1)
    trap = context.set_trap("object", "lost", 3.0)
    writing = context.start(slow.put(key="k0"))
    await context.wait_for_trap(trap)
    await context.sleep(0.5)
    await quick.rename_of("k0", "k1")
    await context.sleep(0.1)
    await quick.delete_keys(["k1"])
    await context.sleep(0.1)
    await quick.get("k0")
    await writing
    await quick.get("k0")


@scenario("shared_groups_do_not_prove_commits", keepers=0)
async def commit_response_is_lost_and_object_is_copied_and_deleted(
    context: ScenarioContext,
) -> None:
    """The group's latest garbage entry belongs to the copy, but must still prove the commit."""
    slow, quick = context.client(0), context.client(1)
    trap = context.set_trap("object", "lost", 3.0)
    writing = context.start(slow.put(key="k0"))
    await context.wait_for_trap(trap)
    await context.sleep(0.5)
    await quick.copy_of("k0", "k1")
    for key in ("k0", "k1"):
        await context.sleep(0.1)
        await quick.delete_keys([key])
    await context.sleep(0.1)
    await quick.get("k0")
    await writing
    await quick.get("k0")


@scenario("closed_windows_are_treated_as_open", sweeps=False, window_seconds=2.0)
async def commit_is_retried_after_its_garbage_entry_expires(context: ScenarioContext) -> None:
    """The first attempt was applied, read and replaced. The retry must not apply it again."""
    slow, quick = context.client(0), context.client(1)
    slow.sizes = (700,)  # small enough to be still in memory after its shards are deleted
    trap = context.set_trap("object", "lost", 19.0)
    writing = context.start(slow.put(key="k0"))
    await context.wait_for_trap(trap)
    await context.sleep(1.0)
    await quick.get("k0")
    await quick.put(key="k0")
    await quick.get("k0")
    await writing
    await quick.get("k0")


@scenario("overwrites_count_as_deletes", keepers=0)
async def dropped_delete_races_with_an_overwrite(context: ScenarioContext) -> None:
    """A conditional overwrite replaces the object. That must not count as the delete."""
    slow, quick = context.client(0), context.client(1)
    await quick.put(key="k0")
    await context.sleep(0.1)
    trap = context.set_trap("delete", "dropped", 3.0)
    deleting = context.start(slow.delete_keys(["k0"]))
    await context.wait_for_trap(trap)
    await quick.put_if_same("k0")
    await deleting
    await quick.get("k0")


@scenario("commits_ignore_what_they_replace", keepers=0)
async def two_conditional_creates_race(context: ScenarioContext) -> None:
    """Exactly one of the writers must succeed."""
    slow, quick = context.client(0), context.client(1)
    trap = context.set_trap("object", "held")
    writing = context.start(slow.put("*", "k0"))
    await context.wait_for_trap(trap)
    await quick.put("*", "k0")
    trap.released.set()
    await writing


@scenario("duplicate_copies_are_applied", keys=3, keepers=0)
async def duplicate_copy_arrives_after_a_rename(context: ScenarioContext) -> None:
    """The target was renamed, so the key is absent again, as it was when the copy read it."""
    slow, quick = context.client(0), context.client(1)
    await quick.put(key="k0")
    trap = context.set_trap("object", "disconnected")
    await slow.copy_of("k0", "k1")
    await quick.get("k1")
    await quick.rename_of("k1", "k2")
    trap.released.set()
    await context.sleep(0.1)
    await quick.get("k1")


@scenario("copies_ignore_the_window", sweeps=False, window_seconds=2.0)
async def duplicate_copy_arrives_after_its_garbage_entry_expires(context: ScenarioContext) -> None:
    """The copy was deleted and its garbage entry has expired. The duplicate must still fail."""
    slow, quick = context.client(0), context.client(1)
    await quick.put(key="k0")
    trap = context.set_trap("object", "disconnected")
    await slow.copy_of("k0", "k1")
    await quick.get("k1")
    await quick.delete_keys(["k1"])
    await context.sleep(20.0)
    trap.released.set()
    await context.sleep(0.1)
    await quick.get("k1")


@scenario("failures_are_reported_with_an_attempt_in_flight", keepers=0)
async def first_write_attempt_arrives_after_its_retry_failed(context: ScenarioContext) -> None:
    """The first attempt arrives after the conflicting object is deleted, and needs its shards."""
    slow, quick = context.client(0), context.client(1)
    first, second = context.set_trap("object", "disconnected"), context.set_trap("object", "held")
    writing = context.start(slow.put("*", "k0"))
    await context.wait_for_trap(second)
    await quick.put(key="k0")
    second.released.set()
    await writing
    await quick.get("k0")
    await quick.delete_keys(["k0"])
    await quick.get("k0")
    first.released.set()
    await context.sleep(0.1)
    await quick.get("k0")


@scenario("failures_are_reported_with_an_attempt_in_flight", keys=3, keepers=0)
async def first_rename_attempt_arrives_after_its_retry_failed(context: ScenarioContext) -> None:
    """The retry fails because the target exists. The first attempt arrives after it is deleted."""
    slow, quick = context.client(0), context.client(1)
    await quick.put(key="k0")
    etag = (await quick.get("k0")).etag
    first, second = context.set_trap("rename", "disconnected"), context.set_trap("rename", "held")
    operations = (
        slow.begin_operation("k0", "delete"),
        slow.begin_operation("k1", "write", value=etag),
    )
    headers = {"x-amz-rename-source": "/k0", "if-none-match": "*"}
    renaming = context.start(context.send(slow, "PUT", "k1?renameObject", headers))
    await context.wait_for_trap(second)
    await quick.put(key="k1")
    second.released.set()
    is_rejected = (await renaming).status == 412
    for operation in operations:
        operation.is_uncertain = True
        if is_rejected:
            context.world.history.operations.remove(operation)
    await quick.get("k1")
    await quick.delete_keys(["k1"])
    await quick.get("k1")
    first.released.set()
    await context.sleep(0.1)
    for key in ("k0", "k1"):
        await quick.get(key)


@scenario("duplicates_recreate_deleted_records", keepers=0)
async def duplicate_bucket_creation_arrives_after_the_delete(context: ScenarioContext) -> None:
    """The delayed first attempt of CreateBucket must not recreate the bucket."""
    slow, quick = context.client(0), context.client(1)
    trap = context.set_trap("bucket", "disconnected")
    responses = [await slow.send("PUT", "/shards"), await quick.send("DELETE", "/shards")]
    trap.released.set()
    await context.sleep(0.1)
    responses.append(await quick.send("HEAD", "/shards"))
    if [response.status for response in responses] != [200, 204, 404]:
        raise InvariantViolation(
            f"create, delete and HEAD returned {[response.status for response in responses]}"
        )


@scenario("duplicates_recreate_deleted_records", keepers=0)
async def duplicate_account_creation_arrives_after_the_delete(context: ScenarioContext) -> None:
    """The delayed first attempt must not make the account's access key valid again."""
    slow, quick = context.metadata(0), context.metadata(1)
    trap = context.set_trap("identity", "disconnected")
    made = await slow.accounts.create("visitor")
    await quick.accounts.delete("visitor")
    trap.released.set()
    await context.sleep(0.1)
    if await quick.identity(made.access_key) is not None:
        raise InvariantViolation("the access key of a deleted account is accepted")


@scenario("duplicates_recreate_deleted_records", keepers=0)
async def duplicate_upload_creation_arrives_after_the_abort(context: ScenarioContext) -> None:
    """The delayed first attempt must not make the upload accept parts again."""
    slow, quick = context.client(0), context.client(1)
    trap = context.set_trap("upload", "disconnected")
    upload = await uploads.begin(slow, "k0")
    assert upload is not None
    aborted = await quick.send("DELETE", upload.path)
    trap.released.set()
    await context.sleep(0.1)
    response = await uploads.put_part(quick, upload)
    if (aborted.status, response.status) != (204, 404):
        raise InvariantViolation(
            f"the abort returned {aborted.status}, and a later part returned {response.status}"
        )
