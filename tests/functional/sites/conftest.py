"""A real MinIO as the provider of offsite copies."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.minio_process import MinioProcess, minio_server
from tests.support.offsite_copy import OffsiteCopy


@pytest.fixture
def minio(tmp_path: Path) -> Iterator[MinioProcess]:
    with minio_server(tmp_path / "minio") as server:
        yield server


@pytest.fixture
def copy(tmp_path: Path, minio: MinioProcess) -> Iterator[OffsiteCopy]:
    with closing(OffsiteCopy(tmp_path, minio)) as bucket:
        yield bucket
