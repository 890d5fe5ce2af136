"""An object that a test appends random bytes to."""

import os
from dataclasses import dataclass, field
from typing import Any


@dataclass
class Log:
    """An object and its expected content. `arguments` are added to every append."""

    s3: Any
    bucket: str
    key: str
    arguments: dict[str, str] = field(default_factory=dict)
    data: bytearray = field(default_factory=bytearray)
    is_text: bool = False
    """Whether the bytes are hexadecimal digits, which can be compressed."""

    @property
    def named(self) -> dict[str, str]:
        return {"Bucket": self.bucket, "Key": self.key}

    def append(self, size: int, **more: Any) -> Any:
        body = os.urandom(size).hex()[:size].encode() if self.is_text else os.urandom(size)
        done = self.s3.put_object(
            **self.named, Body=body, WriteOffsetBytes=len(self.data), **self.arguments, **more
        )
        self.data += body
        return done

    def read(self) -> Any:
        return self.s3.get_object(**self.named)["Body"].read()
