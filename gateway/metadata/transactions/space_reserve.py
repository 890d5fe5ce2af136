"""Lets a transaction use the space that a full metadata store reserves for deletes."""

from typing import Final

from gateway.metadata import keys
from placement.metastore.interface import DeleteRange

USE_RESERVE: Final = DeleteRange(keys.PARTS)
"""Deletes a data key that never exists. A full store accepts every transaction with such a delete."""
