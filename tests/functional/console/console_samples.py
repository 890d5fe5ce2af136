"""Sample buckets, images, users and history for the console's screenshots."""

import base64
import json
import math
import random
import time
from typing import Any

from gateway.metadata import keys
from gateway.metadata.records import encode
from ops.trends.sizes import SizeSample, SizeTrend
from ops.trends.traffic import SPANS, Traffic
from placement.metastore.interface import Put, Txn
from tests.functional.chromium import Browser
from tests.support.iam_clients import client_of, policy
from tests.support.store_metadata import metadata_of
from tests.support.store_process import StoreProcess

HOUR = SPANS["hour"]
PAINT_LANDSCAPE = """
let [seed, skyHue, horizonHue, landHue] = arguments;
const random = () => (seed = (seed * 16807 + 11) % 2147483647) / 2147483647;
const [width, height] = [1600, 1200];
const canvas = Object.assign(document.createElement('canvas'), {width, height});
const context = canvas.getContext('2d');
const gradient = (from, to, ...colors) => {
  context.fillStyle = context.createLinearGradient(0, from, 0, to);
  colors.forEach((color, at) => context.fillStyle.addColorStop(at, color));
};
gradient(0, 650, `hsl(${skyHue} 60% 55%)`, `hsl(${horizonHue} 90% 84%)`);
context.fillRect(0, 0, width, height);
Object.assign(context, {fillStyle: '#fffbea', shadowColor: '#fff3c4', shadowBlur: 120});
context.arc(250 + random() * 1100, 220 + random() * 220, 70, 0, 7);
context.fill();
context.shadowBlur = 0;
for (let layer = 0; layer < 5; layer++) {
  let ridge = [random() - 0.5, random() - 0.5, random() - 0.5];
  for (let roughness = 0.9; ridge.length < 400; roughness *= 0.55) {
    ridge = ridge.flatMap((y, at) => at ? [(y + ridge[at - 1]) / 2 + (random() - 0.5) * roughness, y] : [y]);
  }
  const top = 540 + layer * 135;
  gradient(top - 120, top + 260, ...[0, 12].map((mist) => `hsl(${landHue} 34% ${62 - layer * 12 + mist}%)`));
  context.beginPath();
  context.moveTo(0, height);
  ridge.forEach((y, at) => context.lineTo(at * width / (ridge.length - 1), top + y * (260 - layer * 30)));
  context.lineTo(width, height);
  context.fill();
}
return canvas.toDataURL('image/jpeg', 0.95).split(',')[1];
"""
LANDSCAPES = {
    "alps-dawn": (225, 25, 235),
    "atlas": (205, 40, 22),
    "black-forest": (200, 70, 140),
    "crete-sunset": (285, 25, 320),
    "dolomites": (210, 195, 210),
    "fjord": (195, 170, 185),
    "highlands": (215, 50, 95),
    "olympus": (250, 340, 260),
    "sahara": (25, 45, 30),
    "tuscany": (200, 45, 65),
}
"""The hues of the sky, the horizon and the land of each sample image."""
FILE_SIZES = {
    "projects/design/logo.svg": 4_100,
    "projects/reports/2026-q3.pdf": 920_000,
    "projects/budget-2027.xlsx": 48_300,
    "projects/customers.parquet": 7_400_000,
    "projects/deploy.yaml": 2_150,
    "projects/launch-video.mp4": 31_000_000,
    "projects/meeting-notes.md": 5_800,
    "projects/product-brochure.pdf": 2_300_000,
    "projects/release-1.4.tar.gz": 12_600_000,
    "website/index.html": 14_000,
    **{f"backups/postgres/2026-12-{day}.dump": 19_000_000 + day * 90_000 for day in range(20, 26)},
    **{f"invoices/2026/{number}.pdf": 60_000 + number * 37 for number in range(1001, 1085)},
    **{f"logs/app/{hour:02}.log.gz": 310_000 + hour * 9_000 for hour in range(24)},
}


def add_buckets(store: StoreProcess, browser: Browser) -> None:
    """Create buckets with settings and objects. The browser paints the images."""
    s3 = store.client()
    for name in ("backups", "invoices", "logs", "photos", "projects", "website"):
        s3.create_bucket(Bucket=name)
    s3.put_bucket_acl(Bucket="website", ACL="public-read")
    for name in ("invoices", "projects"):
        s3.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})
    rule: Any = {"ID": "old drafts", "Status": "Enabled", "Filter": {"Prefix": "drafts/"}}
    rule["Expiration"] = {"Days": 30}
    s3.put_bucket_lifecycle_configuration(
        Bucket="projects", LifecycleConfiguration={"Rules": [rule]}
    )
    for path, size in FILE_SIZES.items():
        bucket, _, key = path.partition("/")
        s3.put_object(Bucket=bucket, Key=key, Body=bytes(size))
    for number, (name, hues) in enumerate(LANDSCAPES.items(), 1):
        image = base64.b64decode(browser.run(PAINT_LANDSCAPE, number * 7_654_321, *hues))
        s3.put_object(Bucket="photos", Key=f"2026/{name}.jpg", Body=image, ContentType="image/jpeg")


def add_users(store: StoreProcess) -> None:
    """Create users with keys, a group, a role and policies."""
    iam = client_of(store, "iam", *store.credentials)

    def create_policy(name: str, actions: list[str], bucket: str) -> str:
        document = policy("Allow", actions, f"arn:aws:s3:::{bucket}/*")
        return str(iam.create_policy(PolicyName=name, PolicyDocument=document)["Policy"]["Arn"])

    for name in ("anna", "backup-job", "ben", "ci-runner"):
        iam.create_user(UserName=name)
        iam.create_access_key(UserName=name)
    iam.create_group(GroupName="designers")
    edit = create_policy("edit-projects", ["s3:GetObject", "s3:PutObject"], "projects")
    iam.attach_group_policy(GroupName="designers", PolicyArn=edit)
    for name in ("anna", "ben"):
        iam.add_user_to_group(GroupName="designers", UserName=name)
    for user, name, action, bucket in (
        ("anna", "read-invoices", "s3:GetObject", "invoices"),
        ("backup-job", "write-backups", "s3:PutObject", "backups"),
        ("ci-runner", "publish-website", "s3:PutObject", "website"),
    ):
        iam.attach_user_policy(UserName=user, PolicyArn=create_policy(name, [action], bucket))
    anna = iam.get_user(UserName="anna")["User"]["Arn"]
    statement = {"Effect": "Allow", "Principal": {"AWS": anna}, "Action": "sts:AssumeRole"}
    trust = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    iam.create_role(RoleName="auditor", AssumeRolePolicyDocument=trust)


async def write_history(store: StoreProcess) -> None:
    """Write an hour of synthetic request history and a month of size history."""
    now = int(time.time())
    puts = []
    noise = random.Random(0)
    for number in range(now // HOUR.slot_seconds - HOUR.slots, now // HOUR.slot_seconds + 1):
        wave = 1.5 + math.sin(number / 9) + math.sin(number / 4) / 3 + noise.random() / 3
        requests = int(700 * wave) + 60
        late = int(requests * (0.1 + 0.08 * math.sin(number / 7)))
        slot = Traffic(
            requests=requests,
            failures=60 * (number % 47 == 0),
            received_bytes=int(requests * 90_000 * (1 + noise.random())),
            sent_bytes=int(requests * 260_000 * (1.4 + math.cos(number / 13))),
            latencies=(0, requests // 3, requests // 2, 2 * late, late, late // 9),
        )
        puts.append(Put(keys.traffic_slot_key(HOUR.letter, number), encode(slot)))
    samples = tuple(
        SizeSample(
            at_seconds=now - day * 86_400, size_bytes=(64 - day) * 10**9, capacity_bytes=10**11
        )
        for day in range(30, -1, -1)
    )
    puts.append(Put(keys.SPACE_TREND, encode(SizeTrend(samples=samples))))
    async with metadata_of(store) as metastore:
        await metastore.txn(Txn((), tuple(puts)))
