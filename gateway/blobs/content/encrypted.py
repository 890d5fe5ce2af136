"""Encrypts bodies as they are written and decrypts ranges as they are read.

The blob store sees only ciphertext, so repair, re-encoding and copies need no key. Each blob has
its own key, derived from the object's data key and the blob's salt. A block's number is its nonce,
so blocks cannot be swapped within or between blobs. AES-GCM takes tens of microseconds per block
and holds the GIL, so it runs on the event loop; hashing runs in threads.
"""

import asyncio
import hmac
from collections.abc import Iterator, Sequence

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from gateway.blobs.errors import BlobDamaged
from gateway.blobs.write.hashing import Hashing
from gateway.domain.storage.ciphertext import (
    BLOCK_PLAIN_SIZE_BYTES,
    BLOCK_STORED_SIZE_BYTES,
    TAG_SIZE_BYTES,
    plain_size,
    stored_size,
)
from gateway.s3.message import DecodedBody
from placement.buffer import Buffer
from placement.runtime.uninitialized_memory import allocate_buffer

SALT_SIZE_BYTES = 16
_SCRATCH_BLOCKS = 16
_KEY_DERIVATION_LABEL = b"ostraka blob v1\x00"


class BlobCipher:
    """Encrypts and decrypts one blob's blocks with AES-256-GCM. Never reuse it for other data."""

    def __init__(self, data_key: bytes, salt: bytes) -> None:
        self._aead = AESGCM(hmac.digest(data_key, _KEY_DERIVATION_LABEL + salt, "sha256"))

    def seal(self, number: int, plain: Buffer) -> bytes:
        """Encrypt block `number` and return its ciphertext and tag."""
        return self._aead.encrypt(number.to_bytes(12, "big"), plain, _KEY_DERIVATION_LABEL)

    def encrypt_block_into(self, number: int, plain: Buffer, stored: memoryview) -> None:
        """Encrypt block `number` into the buffer `stored`."""
        self._aead.encrypt_into(number.to_bytes(12, "big"), plain, _KEY_DERIVATION_LABEL, stored)

    def open(self, number: int, stored: Buffer) -> bytes:
        """Decrypt block `number`. Raises BlobDamaged if authentication fails."""
        try:
            return self._aead.decrypt(number.to_bytes(12, "big"), stored, _KEY_DERIVATION_LABEL)
        except InvalidTag as error:
            raise _authentication_error(number) from error

    def decrypt_block_into(self, number: int, stored: Buffer, room: memoryview) -> None:
        """Decrypt block `number` into the start of a buffer. Raises BlobDamaged."""
        room = room[: len(stored) - TAG_SIZE_BYTES]
        try:
            self._aead.decrypt_into(number.to_bytes(12, "big"), stored, _KEY_DERIVATION_LABEL, room)
        except InvalidTag as error:
            raise _authentication_error(number) from error

    def decrypt_range(self, stored: Sequence[Buffer], offset: int, length: int) -> Buffer:
        """Return a plaintext range, given the blocks that cover it. Raises BlobDamaged."""
        size = sum(map(len, stored))
        first, skip = divmod(offset, BLOCK_PLAIN_SIZE_BYTES)
        if plain_size(size) < skip + length:
            raise BlobDamaged("an encrypted blob is truncated")
        plain = memoryview(allocate_buffer(size))
        for index, block in enumerate(_split_into_blocks(stored)):
            self.decrypt_block_into(first + index, block, plain[index * BLOCK_PLAIN_SIZE_BYTES :])
        return plain[skip : skip + length]

    def encrypt_blob(self, data: bytes) -> bytes:
        if len(data) <= BLOCK_PLAIN_SIZE_BYTES:
            return self.seal(0, data) if data else b""
        view, size = memoryview(data), BLOCK_PLAIN_SIZE_BYTES
        starts = range(0, len(data), size)
        return b"".join(self.seal(n, view[at : at + size]) for n, at in enumerate(starts))

    def decrypt_blob(self, stored: bytes) -> bytes:
        """Decrypt an entire small blob. Raises BlobDamaged."""
        if len(stored) <= BLOCK_STORED_SIZE_BYTES:
            return self.open(0, stored) if stored else b""
        view, size = memoryview(stored), BLOCK_STORED_SIZE_BYTES
        starts = range(0, len(stored), size)
        return b"".join(self.open(n, view[at : at + size]) for n, at in enumerate(starts))


def _split_into_blocks(buffers: Sequence[Buffer]) -> Iterator[Buffer]:
    """Yield the encrypted blocks in the buffers, copying only those that span two or more."""
    held = b""
    for buffer in buffers:
        view = memoryview(buffer)
        while len(view) >= (lacking := BLOCK_STORED_SIZE_BYTES - len(held)):
            yield held + view[:lacking] if held else view[:lacking]
            held, view = b"", view[lacking:]
        held += view
    if held:
        yield held


def _authentication_error(number: int) -> BlobDamaged:
    return BlobDamaged(f"block {number} of an encrypted blob failed authentication")


class EncryptingBody:
    """A `DecodedBody` that hashes and encrypts another body as it is read.

    The next piece is received while threads hash the previous one, using two lazily allocated
    buffers of up to 1 MiB. `digests` are complete once the end has been read.
    """

    def __init__(self, body: DecodedBody, cipher: BlobCipher, digests: Hashing) -> None:
        self.size_bytes = stored_size(body.size_bytes)
        self.is_paced = body.is_paced
        self._body = body
        self._cipher = cipher
        self._digests = digests
        self._number = 0
        self._ended = False
        self._spill = memoryview(b"")
        self._scratches: list[memoryview] = []
        self._hashing: tuple[asyncio.Future[None], ...] = ()

    @property
    def trailers(self) -> dict[str, str]:
        return self._body.trailers

    async def read_into(self, buffer: memoryview) -> int:
        """Fill the buffer with ciphertext. Return the byte count, short only at the end."""
        filled = self._copy_leftover_bytes(buffer)
        while filled < len(buffer) and not self._ended:
            blocks = (len(buffer) - filled) // BLOCK_STORED_SIZE_BYTES
            plain = await self._read_plaintext_blocks(min(max(blocks, 1), _SCRATCH_BLOCKS))
            for start in range(0, len(plain), BLOCK_PLAIN_SIZE_BYTES):
                piece = plain[start : start + BLOCK_PLAIN_SIZE_BYTES]
                end = filled + len(piece) + TAG_SIZE_BYTES
                if end <= len(buffer):
                    self._cipher.encrypt_block_into(self._number, piece, buffer[filled:end])
                    filled = end
                else:
                    self._spill = memoryview(self._cipher.seal(self._number, piece))
                    filled += self._copy_leftover_bytes(buffer[filled:])
                self._number += 1
        if self._ended:
            await self._wait_for_hashing()
        return filled

    def _copy_leftover_bytes(self, buffer: memoryview) -> int:
        taken = min(len(self._spill), len(buffer))
        buffer[:taken] = self._spill[:taken]
        self._spill = self._spill[taken:]
        return taken

    async def _read_plaintext_blocks(self, blocks: int) -> memoryview:
        """Read the next plaintext blocks and start hashing them in threads."""
        if len(self._scratches) < 2:
            size = _SCRATCH_BLOCKS * BLOCK_PLAIN_SIZE_BYTES
            scratch = memoryview(bytearray(size))
        else:
            scratch = self._scratches.pop(0)
        self._scratches.append(scratch)
        wanted = blocks * BLOCK_PLAIN_SIZE_BYTES
        got = await self._body.read_into(scratch[:wanted])
        self._ended = got < wanted
        plain = scratch[:got]
        await self._wait_for_hashing()
        if got:
            loop = asyncio.get_running_loop()
            self._hashing = (
                loop.run_in_executor(None, self._digests.update_md5, plain),
                loop.run_in_executor(None, self._digests.update_other_digests, plain),
            )
        return plain

    async def _wait_for_hashing(self) -> None:
        hashing, self._hashing = self._hashing, ()
        for future in hashing:
            await future

    async def read_all(self, limit_bytes: int) -> bytes:
        """Return the entire ciphertext, which the caller must know to be within the limit."""
        data = bytearray(min(self.size_bytes, limit_bytes) + 1)
        filled = await self.read_into(memoryview(data))
        return bytes(memoryview(data)[:filled])
