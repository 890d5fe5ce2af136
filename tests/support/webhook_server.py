"""A webhook server for tests."""

import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any


class _BurstServer(ThreadingHTTPServer):
    """A keeper opens many connections at once. With the default backlog of 5, some stall for seconds."""

    request_queue_size = 1024
    daemon_threads = True


class WebhookServer:
    """A server on a free loopback port. `messages` holds the accepted requests in order of
    arrival.
    """

    def __init__(self, port: int = 0) -> None:
        self.messages: list[dict[str, Any]] = []
        self.authorizations: set[str | None] = set()
        self.status = 200
        outer = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers["Content-Length"]))
                outer.authorizations.add(self.headers["Authorization"])
                if outer.status == 200:
                    outer.messages.append(json.loads(body))
                self.send_response(outer.status)
                self.send_header("Content-Length", "0")
                self.end_headers()

            def log_message(self, format: str, *arguments: object) -> None:
                """Suppress the request log."""

        self._server = _BurstServer(("127.0.0.1", port), Handler)
        self.port: int = self._server.server_address[1]
        self.url = f"http://127.0.0.1:{self.port}/events?of=ostraka"
        threading.Thread(target=self._server.serve_forever, daemon=True).start()

    def close(self) -> None:
        """Stop the server, so that connections are refused."""
        self._server.shutdown()
        self._server.server_close()

    @property
    def records(self) -> list[dict[str, Any]]:
        """Return the event records in the order in which the changes happened."""
        found = [message["Records"][0] for message in self.messages if "Records" in message]
        return sorted(found, key=lambda record: record["s3"]["object"]["sequencer"])

    def events_and_keys(self) -> list[tuple[str, str]]:
        """Return the event name and object key of each record."""
        return [(each["eventName"], each["s3"]["object"]["key"]) for each in self.records]


def notify(s3: Any, bucket: str, arn: str, *events: str, **filters: str) -> None:
    """Configure a bucket with a single rule that sends these events to `arn`."""
    rule: dict[str, Any] = {"Id": "all", "QueueArn": arn, "Events": list(events)}
    if filters:
        rules = [{"Name": name, "Value": value} for name, value in filters.items()]
        rule["Filter"] = {"Key": {"FilterRules": rules}}
    s3.put_bucket_notification_configuration(
        Bucket=bucket, NotificationConfiguration={"QueueConfigurations": [rule]}
    )
