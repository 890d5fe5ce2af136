"""Lets a starting process wait for its metadata store."""

import asyncio
import logging
from collections.abc import Awaitable, Callable

from ops.errors import OperationFailed
from placement.errors import MetadataFormatTooNew, MetastoreUnavailable
from placement.membership.records import MembershipError

RETRY_SECONDS = 0.5
ATTEMPTS_BEFORE_WARNING = 4


async def wait_for_metadata[T](step: Callable[[], Awaitable[T]], *, patient: bool = True) -> T:
    """Run `step`. If `patient`, retry until the metadata is available. Raises OperationFailed."""
    attempts, reported = 0, ""
    while True:
        try:
            return await step()
        except (MembershipError, MetadataFormatTooNew) as error:
            raise OperationFailed(str(error)) from error
        except MetastoreUnavailable as error:
            if not patient:
                raise OperationFailed(str(error)) from error
            attempts += 1
            if attempts >= ATTEMPTS_BEFORE_WARNING and str(error) != reported:
                reported = str(error)
                logging.getLogger("ostraka.cluster").warning("waiting: %s", error)
            await asyncio.sleep(RETRY_SECONDS)
