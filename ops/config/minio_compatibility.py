"""The option with which a container or a sandbox turns the stored setting on at its start."""

from typing import Annotated

import typer

MinioCompatibilityOption = Annotated[
    bool,
    typer.Option(
        "--minio-compatibility",
        help="Turn on the stored setting that follows MinIO where it differs from AWS.",
    ),
]
