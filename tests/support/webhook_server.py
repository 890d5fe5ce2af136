"""A webhook server for tests."""

import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any


class WebhookServer:
    """On a free port of loopback, until `close`. `messages` holds what was taken, as it came."""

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
                """Tests print enough."""

        self._server = ThreadingHTTPServer(("127.0.0.1", port), Handler)
        self._server.daemon_threads = True
        self.port: int = self._server.server_address[1]
        self.url = f"http://127.0.0.1:{self.port}/events?of=ostraka"
        threading.Thread(target=self._server.serve_forever, daemon=True).start()

    def close(self) -> None:
        """Connections are refused from now on."""
        self._server.shutdown()
        self._server.server_close()

    @property
    def records(self) -> list[dict[str, Any]]:
        """What was told of changes, in the order in which these took place."""
        found = [message["Records"][0] for message in self.messages if "Records" in message]
        return sorted(found, key=lambda record: record["s3"]["object"]["sequencer"])

    def told(self) -> list[tuple[str, str]]:
        """Event and key of each."""
        return [(each["eventName"], each["s3"]["object"]["key"]) for each in self.records]


def notify(s3: Any, bucket: str, arn: str, *events: str, **filters: str) -> None:
    """Give a bucket one rule: these events go to that destination."""
    rule: dict[str, Any] = {"Id": "all", "QueueArn": arn, "Events": list(events)}
    if filters:
        rules = [{"Name": name, "Value": value} for name, value in filters.items()]
        rule["Filter"] = {"Key": {"FilterRules": rules}}
    s3.put_bucket_notification_configuration(
        Bucket=bucket, NotificationConfiguration={"QueueConfigurations": [rule]}
    )
