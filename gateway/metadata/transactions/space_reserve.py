"""Lets a transaction use the space that a full metadata store reserves for deletes."""

from typing import Final

from gateway.metadata import keys
from placement.metastore.interface import DeleteRange

USE_RESERVE: Final = DeleteRange(keys.PARTS)
"""A no-op delete that lets a transaction use a full store's reserved space (half in etcd)."""
