"""Lets a release configure a store, and replays the requests on copies of that store."""

import json
import shutil
import sqlite3
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path

from gateway.metadata.keys import EVENTS
from placement.metastore.interface import prefix_end
from tests.compatibility.checkout import Checkout
from tests.compatibility.replay_cases import Case
from tests.compatibility.replay_client import Keys, ReplayClient, Request, Response
from tests.compatibility.replay_comparison import Outcome, normalize_event
from tests.compatibility.replay_configuration import USER_POLICY, generate_setup
from tests.support.iam_clients import client_of
from tests.support.store_process import StoreProcess
from tests.support.waiting import eventually
from tests.support.webhook_server import WebhookServer

SECONDS = 120
END_MARKER = "plain/end-marker"
NO_REQUEST = "no request"
"""The name under which events with an unknown request ID are compared."""


def _create_callers(store: StoreProcess) -> Keys:
    root = store.credentials
    with closing(client_of(store, "iam", *root)) as iam:
        iam.create_user(UserName="ada")
        iam.put_user_policy(UserName="ada", PolicyName="work", PolicyDocument=USER_POLICY)
        key = iam.create_access_key(UserName="ada")["AccessKey"]
    return {
        "root": root,
        "presigned": root,
        "user": (key["AccessKeyId"], key["SecretAccessKey"]),
        "wrong-secret": (root[0], "wrong"),
        "unknown-key": ("UNKNOWN", root[1]),
    }


def _run_case(client: ReplayClient, case: Case) -> list[Response]:
    """Return the responses to the preparation, followed by the response to the request."""
    responses: list[Response] = []

    def with_ids(request: Request) -> Request:
        if not responses:
            return request
        query = request.query.replace("VERSION", responses[0].headers.get("x-amz-version-id", ""))
        return replace(request, query=query.replace("UPLOAD", responses[0].find("UploadId")))

    for request in case.preparation:
        response = client.require(with_ids(request))
        responses.append(response)
    return [*responses, client.send(with_ids(case.request))]


def _count_queued_events(store: StoreProcess) -> int:
    """Read the queue itself, which all releases keep under one prefix. Its gauge lags by seconds."""
    path = store.directory / "metadata" / "metadata.sqlite"
    with closing(sqlite3.connect(f"{path.as_uri()}?mode=ro", uri=True)) as database:
        query = "SELECT count(*) FROM kv WHERE key >= ? AND key < ?"
        return int(database.execute(query, (EVENTS, prefix_end(EVENTS))).fetchone()[0])


class ConfiguredStore:
    """A stopped store that `release` has configured to send its events to `hook`."""

    def __init__(self, release: Checkout, folder: Path, hook: WebhookServer) -> None:
        self._folder, self._hook = folder, hook
        with self._serve(release) as store:
            self._keys = _create_callers(store)
            destination = json.dumps({"name": "hook", "url": hook.url})
            with closing(ReplayClient(store.admin_url, self._keys)) as admin:
                headers = {"content-type": "application/json"}
                admin.require(Request("POST", "api/v1/destinations", "", destination, headers))
            with closing(ReplayClient(store.endpoint, self._keys)) as client:
                for request in generate_setup():
                    response = client.send(request)  # an early release may lack a feature
                    assert response.status in (200, 204, 501), f"{request}: {response.body}"
            assert store.stop(SECONDS) == 0
        shutil.copytree(store.directory, folder / "original")

    @contextmanager
    def _serve(self, checkout: Checkout) -> Iterator[StoreProcess]:
        folder = self._folder
        store = StoreProcess(folder / "store", ("--workers", "1"), checkout.variables, folder)
        try:
            yield store.start(SECONDS)
        finally:
            store.kill()

    def replay(self, checkout: Checkout, cases: Mapping[str, Case]) -> dict[str, Outcome]:
        """Open a fresh copy of the store with `checkout`, and return the outcome of each case."""
        shutil.rmtree(self._folder / "store")
        shutil.copytree(self._folder / "original", self._folder / "store")
        self._hook.messages.clear()
        outcomes = {NO_REQUEST: Outcome("", [])}
        by_request_id: dict[str, Outcome] = {}
        with (
            self._serve(checkout) as store,
            closing(ReplayClient(store.endpoint, self._keys)) as s3,
        ):
            for name, case in cases.items():
                for response in _run_case(s3, case):  # the last response is the one to compare
                    outcomes[name] = Outcome(response.result, [])
                    by_request_id[response.headers["x-amz-request-id"]] = outcomes[name]
                store.read(0)  # a full pipe would block the store
            s3.require(Request("PUT", END_MARKER))
            eventually(lambda: self._has_all_events(store), SECONDS, "events are still queued")
        # Delivery is at least once, so identical messages count as one.
        for message in {json.dumps(each): each for each in self._hook.messages}.values():
            if "Records" in message:
                request_id = message["Records"][0]["responseElements"]["x-amz-request-id"]
            else:
                request_id = message["RequestId"]
            outcome = by_request_id.get(request_id, outcomes[NO_REQUEST])
            outcome.events.append(normalize_event(message))
        return outcomes

    def _has_all_events(self, store: StoreProcess) -> bool:
        """The marker can overtake other events, so the queue must be empty too."""
        has_marker = any(message.get("Key") == END_MARKER for message in list(self._hook.messages))
        return has_marker and not _count_queued_events(store)
