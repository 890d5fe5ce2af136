"""The audit log: contents of entries, and delivery to webhooks."""

import asyncio
import json
from types import SimpleNamespace
from typing import Any

from gateway.http import audit_log
from gateway.http.audit_log import AuditLog, WebhookSink
from gateway.http_client.webhook import DeliveryFailed, Webhook
from gateway.s3.message import ObjectAccessLogRecord, Principal
from ops.admin.api.audited_names import claimed_access_key, format_audited_entities
from placement.runtime.clock import SystemClock
from tests.support.doubles.http_doubles import finished_request
from tests.support.waiting import eventually_async


class MemorySink:
    """A log sink that keeps lines in memory."""

    def __init__(self) -> None:
        self.lost_total = 0
        self.lines: list[str] = []

    def write_line(self, line: str) -> None:
        self.lines.append(line)

    async def close(self) -> None:
        pass


def audit_entries(**fields: Any) -> list[dict[str, Any]]:
    sink = MemorySink()
    ada = Principal("1", "", "", "", "KEY1", user="ada") if "access_key" in fields else None
    AuditLog(sink, SystemClock()).write(finished_request(principal=ada, **fields))
    assert all(line.isascii() and line.count("\n") == 1 for line in sink.lines)
    return [json.loads(line) for line in sink.lines]


def test_entry_has_caller_action_and_address_but_no_secret() -> None:
    (line,) = audit_entries(
        access_key="KEY1", key="a\n{\x1b[2J\u009b}", operation="DeleteObject", status=204
    )
    assert line.pop("time") > 1e9
    assert line == {
        "source": "s3", "request_id": "ID1", "remote": "192.0.2.7", "access_key": "KEY1",
        "requester": "arn:aws:iam::1:user/ada", "operation": "DeleteObject", "bucket": "b",
        "key": "a\n{\x1b[2J\u009b}", "status": 204,
    }  # fmt: skip


def test_unauthenticated_caller_is_not_named() -> None:
    (line,) = audit_entries(access_key="KEY1", status=403, error_code="SignatureDoesNotMatch")
    assert "requester" not in line
    assert line["access_key"] == "KEY1"
    (line,) = audit_entries(access_key="KEY1", status=403, error_code="AccessDenied")
    assert line["requester"].endswith("ada")


def test_each_key_of_a_batch_has_its_line() -> None:
    deletes = [
        ObjectAccessLogRecord("k1", "", 204),
        ObjectAccessLogRecord("k2", "", 403, "AccessDenied"),
    ]
    assert [
        (line.get("key"), line["status"]) for line in audit_entries(deletes=deletes, key="")
    ] == [
        (None, 200),
        ("k1", 204),
        ("k2", 403),
    ]


def test_admin_entries_have_names_but_no_secrets() -> None:
    account = {"name": "ada", "secret_key": "s3cret", "access_key": "KEY2"}
    assert format_audited_entities(json.dumps(account).encode()) == "name=ada"
    parameters = {"UserName": "bob", "SecretAccessKey": "s3cret", "PolicyDocument": "{}"}
    action = {"account": "ada", "action": "CreateUser", "parameters": parameters}
    assert (
        format_audited_entities(json.dumps(action).encode())
        == "account=ada action=CreateUser UserName=bob"
    )
    for odd in (b"", b"[", b"[1]", b'{"name": 5, "parameters": 3}'):
        assert format_audited_entities(odd) == ""
    assert claimed_access_key("AWS4-HMAC-SHA256 Credential=KEY1/2026/x, Signature=0123") == "KEY1"


async def test_lines_are_delivered_to_the_webhook_or_counted_as_lost(monkeypatch: Any) -> None:
    taken: list[str] = []
    failures = [DeliveryFailed("away"), None]

    async def post(_: Webhook, message: bytes) -> None:
        if failures and (failure := failures.pop(0)) is not None:
            raise failure
        taken.extend(message.decode().splitlines())

    async def sleep(_: float) -> None:
        await asyncio.sleep(0)

    monkeypatch.setattr(audit_log, "WAITING_BYTES_MAX", 1000)
    clock = SimpleNamespace(sleep=sleep)
    lines = WebhookSink(Webhook("http://hook"), clock)
    monkeypatch.setattr(lines, "_webhooks", SimpleNamespace(post=post, close=lambda: None))
    for number in range(120):
        lines.write_line(f"line {number:03}\n")
    assert lines.lost_total == 9
    await eventually_async(lambda: len(taken) == 111, 5)
    assert taken == [f"line {number:03}" for number in range(111)]
    await lines.close()
    lines.write_line("late\n")
    assert lines.lost_total == 10


async def test_shutdown_retries_an_offline_webhook(monkeypatch: Any) -> None:
    taken: list[str] = []
    tries: list[bytes] = []

    async def post(_: Webhook, message: bytes) -> None:
        tries.append(message)
        if len(tries) < 3:
            raise DeliveryFailed("away")
        taken.extend(message.decode().splitlines())

    monkeypatch.setattr(audit_log, "_BATCH_DELAY_SECONDS", 0.01)
    pauses: list[float] = []

    async def sleep(seconds: float) -> None:
        pauses.append(seconds)
        await asyncio.sleep(seconds if len(pauses) != 2 else 60)

    lines = WebhookSink(Webhook("http://hook"), SimpleNamespace(sleep=sleep))
    monkeypatch.setattr(lines, "_webhooks", SimpleNamespace(post=post, close=lambda: None))
    lines.write_line("line\n")
    await eventually_async(lambda: len(pauses) == 2, 5)
    await asyncio.wait_for(lines.close(), 2)
    assert (taken, lines.lost_total) == (["line"], 0)
