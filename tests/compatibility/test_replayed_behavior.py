"""S3 requests on a store that a release configured still give that release's results and events."""

import functools
import json
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing

import pytest

from tests.compatibility.replay_cases import generate_cases
from tests.compatibility.replay_comparison import Outcome, find_differences, find_unexplained
from tests.compatibility.replay_known_differences import KNOWN_DIFFERENCES
from tests.compatibility.replay_store import ConfiguredStore
from tests.support.releases import RELEASES
from tests.support.webhook_server import WebhookServer

pytestmark = [pytest.mark.soak, pytest.mark.timeout(900)]

WORKING_TREE = "working-tree"
RESULTS_MIN = {"200": 600, "204": 50, "400": 100, "403": 400, "404": 150}
EVENTS_MIN = 150
"""Every release shows more results and events. With fewer, a comparison would prove little."""


@pytest.fixture(scope="module")
def replay(
    tmp_path_factory, release, current
) -> Iterator[Callable[[str, str], dict[str, Outcome]]]:
    """A function that replays the requests with a candidate on a release's store, once."""
    cases, reports = generate_cases(), tmp_path_factory.mktemp("outcomes")

    @functools.cache
    def configure(commit: str) -> ConfiguredStore:
        return ConfiguredStore(release(commit), tmp_path_factory.mktemp(f"replay-{commit}-"), hook)

    @functools.cache
    def replay_once(commit: str, candidate: str) -> dict[str, Outcome]:
        checkout = current if candidate == WORKING_TREE else release(candidate)
        outcomes = configure(commit).replay(checkout, cases)
        report = reports / f"{commit}-{candidate}.json"  # for reading after a failure
        report.write_text(json.dumps(outcomes))
        return outcomes

    with closing(WebhookServer()) as hook:
        yield replay_once


@pytest.mark.parametrize("commit", RELEASES[::-1])
def test_requests_give_the_same_results_and_events_as_in_a_release(commit, replay):
    old, new = replay(commit, commit), replay(commit, WORKING_TREE)
    statuses = Counter(outcome.result[:3] for outcome in old.values())
    assert statuses >= Counter(RESULTS_MIN)
    assert sum(len(outcome.events) for outcome in old.values()) >= EVENTS_MIN
    breaks = find_unexplained(find_differences(old, new), KNOWN_DIFFERENCES, commit)
    assert not breaks, "\n".join(breaks)


def test_the_replay_catches_both_breaks_of_0_3_0(replay):
    old, new = "3b6c4af5", "15f81247"
    differences = find_differences(replay(old, old), replay(old, new))
    upload = "PutObject root minio ordinary: Records.0"
    assert set(find_unexplained(differences, KNOWN_DIFFERENCES, old)) >= {
        f"{upload}.eventName 'ObjectCreated:Put' -> 's3:ObjectCreated:Put'",
        f"{upload}.eventSource 'aws:s3' -> 'minio:s3'",
        "ListObjects root plain ?nocache: 200 -> 501 NotImplemented",
        "DeleteObject root plain x-minio-force-delete:true: 204 -> 501 NotImplemented",
    }
