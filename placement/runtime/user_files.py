"""Reads the files that people supply: documents, secrets and certificates.

A file is read once and up to a limit, so pipes work and endless devices are rejected.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO, Final

import msgspec

from placement.runtime.system_calls import create_memory_file
from placement.runtime.user_text import TextError, decode_text, parse_json

SIZE_MAX_BYTES: Final = 1 << 20
_PEM_SIZE_MAX_BYTES: Final = 16 << 20


class UserFileError(OSError, ValueError):
    """A file cannot be opened or has invalid content. `reason` shows neither path nor content."""

    def __init__(self, path: str | Path, reason: str) -> None:
        super().__init__(None, reason)
        self.path, self.reason = path, reason

    def __str__(self) -> str:
        return f"{self.path} cannot be read: {self.reason}"


def read_binary_file(path: str | Path, size_max_bytes: int = SIZE_MAX_BYTES) -> bytes:
    """Return a file's exact bytes. The limit is a whole number of MiB. Raises UserFileError."""
    try:
        with open(path, "rb") as file:
            data = file.read(size_max_bytes + 1)
    except IsADirectoryError:
        raise UserFileError(path, "it is a directory, not a file") from None
    except OSError as error:
        raise UserFileError(path, error.strerror or type(error).__name__) from None
    if len(data) > size_max_bytes:
        raise UserFileError(
            path, f"it is larger than {size_max_bytes >> 20} MiB. Check that it is the right file"
        )
    return data


def read_text_file(path: str | Path, size_max_bytes: int = SIZE_MAX_BYTES) -> str:
    """Return a file's text with LF line ends and no trailing whitespace. Raises UserFileError."""
    try:
        return decode_text(read_binary_file(path, size_max_bytes))
    except TextError as error:
        raise UserFileError(path, str(error)) from None


def read_secret_file(path: str | Path) -> str:
    """Return the one line of a file with a password, key or token. Raises UserFileError."""
    secret = read_text_file(path).lstrip()
    if "\n" in secret:
        raise UserFileError(path, "it has several lines. It must contain only the value")
    return secret


def read_json_file[Model](path: str | Path, model: type[Model]) -> Model:
    """Parse a JSON settings file and validate it as `model`. Raises UserFileError.

    The last of two equal keys applies, so that a store still starts with a file that earlier
    releases accepted.
    """
    try:
        return msgspec.convert(parse_json(read_text_file(path), allow_duplicate_keys=True), model)
    except (TextError, msgspec.ValidationError) as error:
        raise UserFileError(path, str(error)) from None


def read_key_file(path: str | Path, size_bytes: int) -> bytes:
    """Return a key of `size_bytes` bytes. Raises UserFileError.

    A file of that size is the key, whatever its bytes look like. Any other file must be one line
    of `size_bytes` ASCII characters, to which an editor added a line end or its own encoding.
    """
    return parse_key_file(path, read_binary_file(path), size_bytes)


def parse_key_file(path: str | Path, data: bytes, size_bytes: int) -> bytes:
    """Return the key in the content of a key file. Raises UserFileError."""
    if len(data) == size_bytes:
        return data
    with suppress(TextError):
        text = decode_text(data)
        if len(text) == size_bytes and text.isascii() and text.isprintable():
            return text.encode()
    raise UserFileError(
        path,
        f"it holds {len(data)} bytes, but must hold exactly {size_bytes}. The key is binary, and an"
        " editor or a text-mode copy changes it. Copy the original file again, unchanged",
    )


def read_secret_line(stream: BinaryIO) -> str:
    """Return the first line of a stream without waiting for its end. Raises TextError."""
    line = stream.readline(SIZE_MAX_BYTES)
    if line.endswith(b"\0\n") and len(line) % 2:  # little-endian UTF-16 has one more byte
        line += b"\0"
    return decode_text(line).lstrip()


def read_pem_file(path: str | Path) -> bytes:
    """Return a file's certificates or key as clean UTF-8. Raises UserFileError."""
    return _clean_pem(path, read_binary_file(path, _PEM_SIZE_MAX_BYTES))


@contextmanager
def clean_pem_path(path: str) -> Iterator[str]:
    """Provide a path from which OpenSSL can load a PEM file. Raises UserFileError.

    OpenSSL reads only paths. If the file needs cleaning, the copy is kept in memory, so that a
    private key is never written to another disk.
    """
    data = read_binary_file(path, _PEM_SIZE_MAX_BYTES)
    pem = _clean_pem(path, data)
    if pem == data and os.path.isfile(path):
        yield path
        return
    try:
        descriptor = create_memory_file("ostraka-pem", is_secret=True)
    except OSError as error:
        raise UserFileError(
            path,
            f"a clean copy cannot be kept in memory ({error.strerror}). Save it as a regular UTF-8"
            " file with Unix line endings",
        ) from None
    with open(descriptor, "wb") as copy:
        copy.write(pem)
        copy.flush()
        yield f"/proc/self/fd/{copy.fileno()}"


def _clean_pem(path: str | Path, data: bytes) -> bytes:
    # Comments between the blocks may be in any encoding, so undecodable files are left as they are.
    with suppress(TextError):
        data = f"{decode_text(data)}\n".encode()
    if b"-----BEGIN " not in data:
        raise UserFileError(
            path,
            "it is not in PEM format, which has a line that starts with -----BEGIN. Convert DER"
            " and PKCS#12 files with openssl",
        )
    return data
