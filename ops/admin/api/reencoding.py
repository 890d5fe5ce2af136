"""Admin routes for re-encoding the objects of a bucket."""

from pydantic import BaseModel, Field

from ops.admin.api.rejections import translate_errors
from ops.admin.api.routing import Backend, signed_router
from ops.admin.reencoding import (
    ReencodingView,
    cancel_reencoding,
    describe_reencoding,
    start_reencoding,
)

router = signed_router("re-encoding")


class ReencodingRequest(BaseModel, extra="forbid"):
    """The request body that starts a re-encoding."""

    prefix: str = Field(default="", max_length=1024)
    dry_run: bool = False


@router.post("/buckets/{name}/reencoding")
async def start_bucket_reencoding(
    backend: Backend, name: str, new: ReencodingRequest
) -> ReencodingView:
    """Start applying a bucket's scheme, drive class and compression to its existing objects."""
    with translate_errors(bucket=name):
        return await start_reencoding(backend.clients, name, new.prefix, is_dry_run=new.dry_run)


@router.get("/buckets/{name}/reencoding")
async def get_bucket_reencoding(backend: Backend, name: str) -> ReencodingView:
    """Return a bucket's running or last re-encoding."""
    with translate_errors(bucket=name):
        return await describe_reencoding(backend.clients, name)


@router.delete("/buckets/{name}/reencoding")
async def cancel_bucket_reencoding(backend: Backend, name: str) -> ReencodingView:
    """Stop a bucket's running re-encoding."""
    with translate_errors(bucket=name):
        return await cancel_reencoding(backend.clients, name)
