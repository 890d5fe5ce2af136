"""Predicts whether the next key written to a bucket is new.

Bulk writers tend to write mostly new keys or mostly overwrites. After enough new keys in a row, a
write assumes that its key is new and skips the metadata lookup. Its commit verifies that the key is
absent.
"""

NEW_KEY_THRESHOLD = 8
"""Consecutive new keys after which the next is assumed new. A right guess saves a read and a wrong
one repeats the write, so mixed workloads should rarely reach this.
"""
LOCAL_NEW_KEY_THRESHOLD = 64
"""Consecutive new keys after which the next is assumed new, if the metadata is a local file. A read
then costs about a twentieth of a write, so guesses must be wrong less often than that.
"""
BUCKETS_MAX = 10_000


class NewKeyPrediction:
    """Predicts that a write will create a new key if the bucket's recent writes all did."""

    def __init__(self, threshold: int = NEW_KEY_THRESHOLD) -> None:
        self.threshold = threshold
        self._in_a_row: dict[bytes, int] = {}

    def expects_new_key(self, bucket_id: bytes) -> bool:
        return self._in_a_row.get(bucket_id, 0) >= self.threshold

    def record_write(self, bucket_id: bytes, *, new: bool) -> None:
        counts = self._in_a_row
        if not new:
            counts.pop(bucket_id, None)
            return
        count = counts.get(bucket_id, 0)
        if count < self.threshold:
            if not count and len(counts) >= BUCKETS_MAX:
                del counts[next(iter(counts))]
            counts[bucket_id] = count + 1
