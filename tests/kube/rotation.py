"""Rotates every secret of a release that began with chart 0.3.0, and then rolls the release back."""

import base64
import json
import tempfile
from pathlib import Path

from tests.kube import secured, syncs
from tests.kube.programs import CommandFailed, run
from tests.kube.release import CHART, COMPONENT, FULL_NAME, NAME, SERVERS, WAIT_SECONDS, Release
from tests.kube.site import Site, Version, identities, require_replaced
from tests.support.waiting import eventually

PROVISIONING = {"accounts": [{"name": "lab"}], "buckets": [{"name": "load", "account": "lab"}]}
INTERNAL_TLS = {part: secured.WITH_SECRETS[part] for part in ("node", "etcd")}


def install(site: Site, version: Version) -> None:
    """Install with internal TLS. The load uses an account, whose keys stay valid."""
    release = site.release
    release.load_secret = f"{FULL_NAME}-account-lab"
    if release.layout.nodes:
        secured.save_certificates(release, secured.issue_all(site, version))
    site.install(
        version, {"provisioning": PROVISIONING} | (INTERNAL_TLS if release.layout.nodes else {})
    )


def rotate(release: Release, *arguments: str | Path) -> None:
    assert release.cluster.private, "the script uses the current context"
    release.recorder.note(f"$ rotate-secrets.sh {' '.join(map(str, arguments))}")
    command = (CHART.parent / "rotate-secrets.sh", release.namespace, NAME, *arguments)
    release.recorder.note(
        run(*command, prefix=release.cluster.prefix, timeout_seconds=WAIT_SECONDS)
    )


def require_rejected(release: Release, reason: str, *arguments: str | Path) -> None:
    try:
        rotate(release, *arguments)
    except CommandFailed as error:
        if reason not in str(error):
            raise
    else:
        raise AssertionError(f"the script accepted {arguments}")


def read_root_keys(release: Release) -> list[str]:
    """Read root's keys in the way that the chart's notes recommend."""
    get = ("get", "secret", f"{FULL_NAME}-rotated-root", f"{FULL_NAME}-root", "--ignore-not-found")
    data = json.loads(release.kubectl(*get, "--output=jsonpath={.items[0].data}"))
    return [base64.b64decode(data[key]).decode() for key in ("access-key", "secret-key")]


def is_accepted(site: Site, keys: list[str]) -> bool:
    try:
        site.observer.evaluate(f"connect(os.environ['S3_ENDPOINT'], *{keys}).list_buckets()")
    except CommandFailed as error:
        if "InvalidAccessKeyId" not in str(error):
            raise
        return False
    return True


def upgrade_and_finish(site: Site) -> None:
    release = site.release
    require_rejected(release, "earlier chart", "root-keys")
    before = release.pods(*SERVERS)
    site.observer.pause()
    release.upgrade(f"image.tag={site.image.tag}")
    require_replaced(release, before)
    site.observer.wait_for_service()
    site.observer.resume()
    release.upgrade("upgrade.finish=true")
    eventually(lambda: syncs.is_upgrade_finished(release), 300, "the upgrade is still unfinished")


def rotate_keys(site: Site, directory: Path) -> list[list[str]]:
    """Rotate as planned, and then as after a leak. Return the root keys that were retired."""
    release = site.release
    before, first = identities(release.pods(*SERVERS)), read_root_keys(release)
    rotate(release, "root-keys")
    second = read_root_keys(release)
    assert is_accepted(site, first), "root's old keys ended too early"
    assert is_accepted(site, second), "root's new keys do not work"
    rotate(release, "root-keys", "--finish")
    rotate(release, "cluster-key", directory / "2.key")
    rotate(release, "cluster-key", directory / "3.key", "--leaked")
    require_rejected(release, "name a new file", "cluster-key", directory / "2.key")
    release.admin("account", "list")
    assert identities(release.pods(*SERVERS)) == before, "pods restarted"
    return [first, second]


def rotate_ca(site: Site, file: Path) -> None:
    release = site.release
    secrets = secured.issue_all(site, Version(CHART, site.image))
    file.write_text(secrets[f"{FULL_NAME}-node-tls"]["ca.crt"])
    rotate(release, "ca", file)
    require_rejected(release, "not from the new CA", "ca", file, "--finish")
    secured.save_certificates(release, secrets)
    rotate(release, "ca", file, "--finish")


def roll_back_and_restart(site: Site) -> None:
    """Return to a revision from before the rotations, and make new pods use the secrets."""
    release = site.release
    release.helm("rollback", NAME, "2")
    if not release.layout.nodes:
        site.observer.pause()
    for component in ("node", "gateway") if release.layout.nodes else ("store",):
        release.kubectl("delete", "pod", release.pods(component)[0]["metadata"]["name"])
        release.wait_for_rollout()
    site.observer.wait_for_service()
    site.observer.resume()
    release.upgrade("upgrade.finish=true")  # runs the provisioning job too
    job = ("job", f"--selector={COMPONENT}=finish")
    release.kubectl("wait", "--for=condition=Complete", "--timeout=4m", *job)
    release.helm("test", NAME)


def rotate_and_roll_back(site: Site) -> None:
    release = site.release
    upgrade_and_finish(site)
    with tempfile.TemporaryDirectory() as directory:
        retired = rotate_keys(site, Path(directory))
        if release.layout.nodes:
            rotate_ca(site, Path(directory, "ca.crt"))
    release.secret_watch.take_changes()  # the runner reports any later change
    roll_back_and_restart(site)
    assert is_accepted(site, read_root_keys(release)), "root's newest keys do not work"
    assert not any(is_accepted(site, keys) for keys in retired), "root's old keys work again"
