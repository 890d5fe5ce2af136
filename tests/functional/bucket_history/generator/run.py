"""Runs seeded steps that cross all object features. No request is retried, and each must succeed."""

from collections.abc import Callable, Sequence

from tests.functional.bucket_history.generator import (
    history_steps,
    object_steps,
    space,
    storage_steps,
)
from tests.functional.bucket_history.generator.bucket import Bucket
from tests.functional.bucket_history.generator.model import OWNER
from tests.functional.bucket_history.generator.record_damage import damage_records

Step = Callable[[Bucket], None]

PORTABLE_STEPS: tuple[Step, ...] = (
    *[object_steps.put, object_steps.append] * 4,
    *[object_steps.upload_parts, object_steps.copy] * 3,
    *[object_steps.tag, object_steps.change_access, object_steps.delete_version] * 2,
    *[object_steps.change_versioning, history_steps.mark_time, history_steps.rewind_by_suspect] * 2,
    object_steps.copy_growing_log,
    object_steps.rename,
    object_steps.delete,
    object_steps.delete_several,
    history_steps.take_snapshot,
    history_steps.rewind,
    history_steps.rewind_into_other,
    storage_steps.switch_compression,
    storage_steps.expire,
)
"""The steps that also work in a cluster, and beside other buckets."""
ALL_STEPS: tuple[Step, ...] = (
    *PORTABLE_STEPS,
    *[storage_steps.switch_scheme, storage_steps.transition] * 2,
    storage_steps.reencode,
    storage_steps.replicate,
    history_steps.undelete,
    space.check_history_size,
    damage_records,
)
"""These steps need a `generator_store` of their own."""


def run_steps(bucket: Bucket, steps: Sequence[Step], rounds: int) -> None:
    """Run the steps `rounds` times in random order, and check each one's objects and changes."""
    model, plan = bucket.model, list(steps) * rounds
    bucket.random.shuffle(plan)
    history_steps.mark_time(bucket)
    for number, step in enumerate(plan):
        print(f"{bucket.name}, step {number}: {step.__name__}")
        before = model.state
        while len(model.state) < 2:
            object_steps.put(bucket)
        model.requester = OWNER
        step(bucket)
        for key, content in model.state.items():
            if content != before.get(key):
                bucket.check_object(bucket.name, key, content)
        bucket.feed.check_step(before, model.state)
        if bucket.store.process:
            bucket.store.read(0)  # a full pipe would block the store
    bucket.feed.check_all()
