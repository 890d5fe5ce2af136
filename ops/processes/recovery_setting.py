"""Applies the store's recovery speed to a storage node while it runs."""

import logging

from gateway.metadata import keys
from gateway.metadata.limit_records import StoreSettings
from gateway.metadata.records import RecordError, decode
from gateway.metadata.watched_cache import WatchedCache
from placement.metastore.interface import Metastore
from placement.recovery_speed import DEFAULT_RECOVERY_SPEED, parse_recovery_speed
from placement.runtime.clock import SystemClock, SystemRandomness
from storage_node.managed_node import ManagedNode

log = logging.getLogger("ostraka.node")


def follow_recovery_speed(metastore: Metastore, node: ManagedNode) -> WatchedCache:
    """Start watching the setting, and return the watch, which the caller must close."""
    current = DEFAULT_RECOVERY_SPEED

    def apply(key: bytes, value: bytes | None) -> None:
        nonlocal current
        if key != keys.STORE_SETTINGS:
            return
        try:
            settings = StoreSettings() if value is None else decode(StoreSettings, value)
        except RecordError as error:
            log.warning("the recovery speed stays %s: %s", current, error)
            return
        if (speed := parse_recovery_speed(settings.recovery_speed)) is not current:
            log.info("the recovery speed is now %s", speed)
            current = speed
            node.set_recovery_speed(speed)

    watch = WatchedCache(
        metastore,
        keys.STORE_SETTINGS,
        clock=SystemClock(),
        randomness=SystemRandomness(),
        changed=apply,
    )
    watch.start()
    return watch
