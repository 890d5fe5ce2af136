"""What the console asks the store when somebody tries who may do what."""

import asyncio
from typing import Any

import pytest

from ops.console.pages.identity import _simulate
from ops.console.store import StoreClient


class Iam(StoreClient):
    """`asked` is the last question."""

    def __init__(self) -> None:
        self.asked: dict[str, str] = {}

    async def iam(self, action: str, **parameters: str) -> Any:
        self.asked = parameters
        return {"User": {"Arn": "arn"}, "EvaluationResults": [{}]}

    async def get_setting(self, bucket: str, name: str) -> str:
        return ""


@pytest.mark.parametrize("folder", ["a", "a/", "/a", "a/*"])
def test_a_folder_is_tried_however_people_write_it(folder: str) -> None:
    """Policies for a folder permit to list what begins with its name and a slash."""
    store = Iam()
    asyncio.run(_simulate(store, "user", "u", "s3:ListBucket", "b", folder))
    assert store.asked["ResourceArns.member.1"] == "arn:aws:s3:::b"
    assert store.asked["ContextEntries.member.1.ContextKeyValues.member.1"] == "a/"


def test_parts_of_a_file_are_tried_as_the_file() -> None:
    store = Iam()
    asyncio.run(_simulate(store, "user", "u", "s3:ListMultipartUploadParts", "b", "a"))
    assert store.asked["ResourceArns.member.1"] == "arn:aws:s3:::b/a"
