"""Sizes in the forms for quotas and rate limits follow the page's language."""

from contextvars import copy_context

from ops.console.views.quotas import parse_quota_form
from ops.text.language import set_language


def test_a_thousands_separator_is_never_read_as_a_decimal_point() -> None:
    def parse(language: str) -> list[int | None]:
        set_language(language, "")
        sizes = ("1.500 kB", "1,500 kB", "1.5 kB", "1,5 kB")
        return [parse_quota_form({"size": [size]})[1].get("max_bytes") for size in sizes]

    assert copy_context().run(parse, "de") == [None, None, 1500, 1500]
    assert copy_context().run(parse, "en") == [1500, None, 1500, 1500]
