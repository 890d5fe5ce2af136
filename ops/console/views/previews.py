"""Decides whether and how a browser can preview an object."""

from mimetypes import MimeTypes
from posixpath import splitext
from typing import Final, NamedTuple

TEXT_SIZE_BYTES_MAX: Final = 1 << 16
"""The maximum number of bytes that a text preview shows."""
THUMBNAIL_SIZE_BYTES_MAX: Final = 10 << 20
"""The size limit of an image with a thumbnail. The browser downloads the whole image to make it."""
_IMAGE_SUBTYPES: Final = ("png", "jpeg", "gif", "webp", "avif", "svg+xml", "bmp", "x-icon")
_VIDEO_SUBTYPES: Final = ("mp4", "webm", "ogg", "quicktime")
_AUDIO_SUBTYPES: Final = ("mpeg", "mp4", "ogg", "wav", "x-wav", "webm", "aac", "flac")
_TEXT_SUBTYPES: Final = (
    "json",
    "xml",
    "javascript",
    "x-sh",
    "yaml",
    "x-yaml",
    "toml",
    "sql",
    "x-ndjson",
)
_KIND_BY_MEDIA_TYPE: Final = {
    **{f"image/{name}": "image" for name in _IMAGE_SUBTYPES},
    **{f"video/{name}": "video" for name in _VIDEO_SUBTYPES},
    **{f"audio/{name}": "audio" for name in _AUDIO_SUBTYPES},
    **{f"application/{name}": "text" for name in _TEXT_SUBTYPES},
    "application/pdf": "pdf",
}
_TEXT_EXTENSIONS: Final = (".log", ".md", ".yaml", ".yml", ".toml", ".ini", ".conf", ".cfg", ".tf")
_MIME_TYPES: Final = MimeTypes()
_MIME_TYPES.add_type("audio/wav", ".wav")  # Not all browsers play Python's audio/vnd.wave.


class Preview(NamedTuple):
    """How to preview an object. `kind` is image, video, audio, pdf, text, or "" for no preview.

    `media_type` overrides the object's own content type in the browser.
    """

    kind: str
    media_type: str = ""


def choose_preview(key: str, content_type: str) -> Preview:
    """Choose a preview by content type, or by the key's extension if the type is generic."""
    media_type = content_type.partition(";")[0].strip().lower()
    if media_type in ("", "application/octet-stream", "binary/octet-stream"):
        media_type = _MIME_TYPES.types_map[True].get(splitext(key)[1].lower(), "")
        if key.lower().endswith(_TEXT_EXTENSIONS):
            media_type = "text/plain"
    kind = _KIND_BY_MEDIA_TYPE.get(media_type, "text" if media_type.startswith("text/") else "")
    return Preview(kind, media_type if kind else "")


def has_thumbnail(key: str, size_bytes: int) -> bool:
    """Return whether a listed object gets a thumbnail. Listings do not include content types."""
    return 0 < size_bytes <= THUMBNAIL_SIZE_BYTES_MAX and choose_preview(key, "").kind == "image"


def csp_with_origin(origin: str) -> str:
    """Return a Content-Security-Policy that also allows images, media and frames from `origin`."""
    return (
        "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self';"
        f" img-src 'self' {origin}; media-src {origin}; frame-src {origin};"
        " form-action 'self'; frame-ancestors 'none'; base-uri 'none'"
    )


def decode_text(body: bytes) -> str | None:
    """Decode the start of an object as text, or return None if it is binary.

    A character that is cut off at the end is dropped.
    """
    if b"\0" in body:
        return None
    try:
        return body.decode()
    except UnicodeDecodeError as error:
        if error.reason == "unexpected end of data":
            return body[: error.start].decode()
    text = body.decode("latin-1")
    return text if all(char.isprintable() or char in "\r\n\t\f" for char in text) else None
