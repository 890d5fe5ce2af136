"""What the console says of policies, in words."""

import json
from typing import Any

import pytest

from ops.console.access_grants import folder_policy
from ops.console.views.policy_summary import policy_words


def words(**statement: Any) -> list[str]:
    return policy_words(json.dumps({"Statement": [statement]}))


def test_a_policy_is_told_in_words() -> None:
    assert policy_words(folder_policy("b", "f/", "read", "2027-01-31")) == [
        "Allowed: read a file, read an older version – in b/f/*. Only under its conditions.",
        "Allowed: list a folder – in b. Only under its conditions.",
    ]
    assert words(Effect="Deny", Action="s3:*", Resource="*") == [
        "Forbidden: everything – in all buckets."
    ]
    assert words(Effect="Allow", Action=["s3:PutBucketTagging"], Resource="b") == [
        "Allowed: s3:PutBucketTagging – in b."
    ]
    assert words(Effect="Allow", NotAction="s3:*", Resource="*") == [
        "All but some: read the document."
    ]


@pytest.mark.parametrize("text", ["", "{}", "[]", "1", '{"Statement": [1]}', '{"Statement": {}}'])
def test_what_is_no_policy_has_no_words(text: str) -> None:
    assert policy_words(text) == []
