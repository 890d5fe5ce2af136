"""Checks that the reference page of S3 operations matches the registry."""

from pathlib import Path

from ops.generators.operations_table.table import PAGE_PATH, replace_table


def test_the_page_of_operations_is_the_registry() -> None:
    text = (Path(__file__).parents[2] / PAGE_PATH).read_text("utf-8")
    assert text == replace_table(text), "run: python -m ops.generators.operations_table"
