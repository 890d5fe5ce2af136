"""Server access logging of a bucket: target bucket and key format.

Source: S3 User Guide, "Logging requests with server access logging", "Log object key format".
"""

import time

import msgspec

EVENT_TIME = "EventTime"
DELIVERY_TIME = "DeliveryTime"


class LoggingTarget(msgspec.Struct, array_like=True, frozen=True, kw_only=True):
    """The bucket and key prefix to which server access logs are delivered.

    `partition` is "" for simple keys, or else the time (EventTime or DeliveryTime) that partitions
    keys by day. This is a stored format: only append fields.
    """

    bucket: str
    prefix: str = ""
    partition: str = ""


def build_log_object_key(
    target: LoggingTarget, *, account: str, region: str, source: str, at_seconds: int, unique: str
) -> str:
    """Return the key for a log object. `unique` separates objects of the same second."""
    moment = time.strftime("%Y-%m-%d-%H-%M-%S", time.gmtime(at_seconds))
    if not target.partition:
        return f"{target.prefix}{moment}-{unique}"
    if target.partition == EVENT_TIME:  # AWS sets the time of day to zero in this format
        moment = f"{moment[:10]}-00-00-00"
    day = moment[:10].replace("-", "/")
    return f"{target.prefix}{account}/{region}/{source}/{day}/{moment}-{unique}"
