"""Which objects a browser can show, and as what. Pure."""

from mimetypes import MimeTypes
from typing import Final, NamedTuple

TEXT_SIZE_BYTES_MAX: Final = 1 << 16
"""So much of a text is shown."""
_IMAGES: Final = ("png", "jpeg", "gif", "webp", "avif", "svg+xml", "bmp", "x-icon")
_VIDEOS: Final = ("mp4", "webm", "ogg", "quicktime")
_SOUNDS: Final = ("mpeg", "mp4", "ogg", "wav", "x-wav", "webm", "aac", "flac")
_TEXTS: Final = ("json", "xml", "javascript", "x-sh", "yaml", "x-yaml", "toml", "sql", "x-ndjson")
_KINDS: Final = {
    **{f"image/{name}": "image" for name in _IMAGES},
    **{f"video/{name}": "video" for name in _VIDEOS},
    **{f"audio/{name}": "audio" for name in _SOUNDS},
    **{f"application/{name}": "text" for name in _TEXTS},
    "application/pdf": "pdf",
}
_MORE_TEXTS: Final = (".log", ".md", ".yaml", ".yml", ".toml", ".ini", ".conf", ".cfg", ".tf")
_TYPES: Final = MimeTypes()


class Preview(NamedTuple):
    """`kind`: image, video, audio, pdf, text, or "" for none. `media_type` is what the browser is to
    take it for, whatever the object says of itself."""

    kind: str
    media_type: str = ""


def preview_of(key: str, content_type: str) -> Preview:
    """By the type it was stored with; by its name where that says nothing."""
    media_type = content_type.partition(";")[0].strip().lower()
    if media_type in ("", "application/octet-stream", "binary/octet-stream"):
        media_type = _TYPES.guess_type(key.rpartition("/")[2], strict=True)[0] or ""
        if key.lower().endswith(_MORE_TEXTS):
            media_type = "text/plain"
    kind = _KINDS.get(media_type, "text" if media_type.startswith("text/") else "")
    return Preview(kind, media_type if kind else "")


def text_in(body: bytes) -> str | None:
    """The text, without a character that is cut off at the end; None when it is none."""
    if b"\0" in body:
        return None
    try:
        return body.decode()
    except UnicodeDecodeError as error:
        if error.reason == "unexpected end of data":
            return body[: error.start].decode()
    text = body.decode("latin-1")
    return text if all(char.isprintable() or char in "\r\n\t\f" for char in text) else None
