"""Admin routes for deleted buckets."""

from typing import Annotated

from fastapi import Path
from pydantic import BaseModel, Field

from ops.admin.api.routing import Backend, signed_router
from ops.admin.bucket_history.deleted_buckets import DeletedBucketPage, UndeletedBucket

router = signed_router("deleted buckets")

DeletedBucketId = Annotated[str, Path(pattern="^[0-9a-f]{16}$")]


class UndeleteRequest(BaseModel, extra="forbid"):
    """The request body that undeletes a bucket, by default under its old `name`.

    Without `time_us`, the bucket is rewound to just before the deletes that emptied it.
    """

    name: str = Field(default="", max_length=255)
    time_us: int | None = Field(default=None, ge=0, lt=1 << 63)
    by: str = Field(default="", max_length=4096)
    with_settings: bool = False


@router.get("/deleted-buckets")
async def list_deleted_buckets(backend: Backend, after: str = "") -> DeletedBucketPage:
    """List a page of the buckets that can be undeleted. `after` is the previous page's `next`."""
    return await backend.deleted_buckets.buckets(after)


@router.post("/deleted-buckets/{bucket_id}/undelete")
async def undelete_bucket(
    backend: Backend, bucket_id: DeletedBucketId, new: UndeleteRequest
) -> UndeletedBucket:
    """Bring a deleted bucket back, and start the rewind that restores its objects."""
    return await backend.deleted_buckets.undelete(bucket_id, **new.model_dump())


@router.delete("/deleted-buckets/{bucket_id}", status_code=204)
async def discard_deleted_bucket(backend: Backend, bucket_id: DeletedBucketId) -> None:
    """Permanently erase a deleted bucket, with its history and snapshots."""
    await backend.deleted_buckets.discard(bucket_id)
