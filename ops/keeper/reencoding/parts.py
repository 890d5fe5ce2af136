"""Decides which parts of an object are stored again, and how."""

from msgspec.structs import replace

from gateway.blobs.store import ObjectStore
from gateway.blobs.write.bodies import StreamBody
from gateway.blobs.write.hashing import NoHashing
from gateway.blobs.write.staging import StagedBlob
from gateway.metadata.records import PartRef
from placement.ids import GroupId
from placement.schemes import Scheme


class PartCopier:
    """Copies every part's bytes as they are stored, so an encrypted object needs no key."""

    def __init__(self, objects: ObjectStore, scheme: Scheme) -> None:
        self.objects = objects
        self.scheme = scheme
        self.target = f"{scheme.k}+{scheme.m}/{scheme.drive_class}/{objects.schemes.small_object_bytes}".encode()
        """Names the settings that shape the copies. Equal targets can share them."""

    async def count_parts_to_keep(self, parts: tuple[PartRef, ...]) -> int:
        """Return how many leading parts may stay as they are."""
        del parts
        return 0

    async def stage(self, part: PartRef, group: GroupId | None) -> tuple[StagedBlob, PartRef]:
        """Write a part as an uncommitted blob. Return that, and the part's new entry."""
        ref = part.data
        body = StreamBody(await self.objects.read([(ref, 0, ref.size_bytes)]))
        staged = await self.objects.stage(
            body, ref.size_bytes, NoHashing(), group=group, scheme=self.scheme
        )
        return staged, replace(part, data=staged.ref)
