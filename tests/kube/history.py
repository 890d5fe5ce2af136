"""Gives the load's bucket a history with an earlier release, and checks it after an upgrade."""

from tests.kube.load_client import BUCKET
from tests.kube.observer import Observer
from tests.kube.release import Release

SNAPSHOT = "before-upgrade"
PREFIX = "history/"
ORIGINALS = {f"{PREFIX}{name}": name for name in ("deleted", "overwritten", "overwritten-later")}
REPEATS = 50_000
"""Each text is repeated, so that its object has shards to which only the history refers."""


def record(release: Release, observer: Observer) -> list[str]:
    """Turn history on, create a snapshot, and change objects. Return the snapshot's keys."""
    release.admin("bucket", "history", BUCKET, "--keep=1d")
    observer.wait_for_requests(20)
    observer.pause()
    keys: list[str] = observer.evaluate(
        f"[s3.put_object(Bucket=BUCKET, Key=key, Body=text * {REPEATS})"
        f" for key, text in {ORIGINALS}.items()] and list_keys(s3, BUCKET)"
    )
    release.admin("bucket", "snapshot", "create", BUCKET, SNAPSHOT)
    observer.resume()
    observer.evaluate(
        f"s3.delete_object(Bucket=BUCKET, Key='{PREFIX}deleted'),"
        f" s3.put_object(Bucket=BUCKET, Key='{PREFIX}overwritten')"
    )
    return keys


def verify(release: Release, observer: Observer, keys: list[str]) -> None:
    """Check the snapshot, and undo changes that the earlier and the current release recorded."""
    # If a write during the upgrade was not recorded, its key appears in the snapshot.
    listed = observer.evaluate(
        f"s3.put_object(Bucket=BUCKET, Key='{PREFIX}overwritten-later'),"
        f" s3.put_object(Bucket=BUCKET, Key='{PREFIX}created-later'),"
        f" list_keys(s3, '{BUCKET}--{SNAPSHOT}-s3alias')"
    )[-1]
    assert listed == keys, f"the snapshot gained or lost the keys {set(listed) ^ set(keys)}"
    release.admin("bucket", "rewind", BUCKET, f"--to={SNAPSHOT}", f"--prefix={PREFIX}")
    restored = observer.evaluate(
        "{key: s3.get_object(Bucket=BUCKET, Key=key)['Body'].read().decode()"
        f" for key in list_keys(s3, BUCKET) if key.startswith('{PREFIX}')}}"
    )
    originals = {key: text * REPEATS for key, text in ORIGINALS.items()}
    wrong = [key for key in restored | originals if restored.get(key) != originals.get(key)]
    assert not wrong, f"the rewind did not restore {wrong}"
