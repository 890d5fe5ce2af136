"""Admission control: limits a worker's concurrent requests and the memory for their bodies."""

from dataclasses import dataclass


@dataclass(slots=True)
class AdmissionControl:
    """Limits the number of concurrent requests and the memory that their bodies may need.

    A body is charged its length, up to `body_request_bytes_max`, the largest body that an operation
    buffers completely. A chunked body is charged that maximum. A larger body is streamed through
    separately bounded buffers and charged `body_stream_bytes`. Rejected requests get a SlowDown
    response.
    """

    requests_max: int
    body_bytes_max: int
    body_request_bytes_max: int
    body_stream_bytes: int
    requests: int = 0
    body_bytes: int = 0
    rejected_total: int = 0

    def body_memory_cost_bytes(self, size_bytes: int | None) -> int:
        """Return the memory charged for a body of this length, which is None for a chunked body."""
        if size_bytes is None:
            return self.body_request_bytes_max
        return size_bytes if size_bytes <= self.body_request_bytes_max else self.body_stream_bytes

    def enter(self, cost_bytes: int) -> bool:
        """Admit a request if it fits within the limits. An admitted request must call `leave`."""
        if self.requests >= self.requests_max or self.body_bytes + cost_bytes > self.body_bytes_max:
            self.rejected_total += 1
            return False
        self.requests += 1
        self.body_bytes += cost_bytes
        return True

    def leave(self, cost_bytes: int) -> None:
        self.requests -= 1
        self.body_bytes -= cost_bytes
        assert self.requests >= 0
        assert self.body_bytes >= 0
