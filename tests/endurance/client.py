"""Sends a client's requests to random gateways, and compares the responses with the model."""

import contextlib
import random
import threading
import time
import traceback
from collections import defaultdict
from collections.abc import Iterator
from typing import Any, NamedTuple

from botocore.exceptions import (
    BotoCoreError,
    ClientError,
    ConnectTimeoutError,
    EndpointConnectionError,
    ReadTimeoutError,
)

from tests.endurance import failures
from tests.endurance.cluster import BUCKETS, COLD_CLASS, LIMITED, Bucket, Cluster
from tests.endurance.journal import Journal
from tests.endurance.model import Content, KeyModel, Mismatch, Piece, State
from tests.support.machines import Machine


class Location(NamedTuple):
    """The current object of a key, or one of its versions."""

    bucket: Bucket
    key: str
    version: str = ""

    @property
    def arguments(self) -> dict[str, str]:
        version = {"VersionId": self.version} if self.version else {}
        return {"Bucket": self.bucket.name, "Key": self.key, **version}


class RequestFailed(Exception):
    """A request failed and is in the journal. The client abandons its current step."""

    def __init__(self, *, may_have_applied: bool = True) -> None:
        self.may_have_applied = may_have_applied


class NotFound(Exception):
    """The key or version that a request reads does not exist."""


class Client(threading.Thread):
    """A thread that is the only writer of the keys under its prefix. It never retries a request."""

    pause_seconds = 0.0
    """The mean pause between two steps."""

    def __init__(self, name: str, seed: int, cluster: Cluster, journal: Journal) -> None:
        super().__init__(name=name, daemon=True)
        self.prefix = f"{name}/"
        self.cluster, self.journal = cluster, journal
        self.chance = random.Random(f"{seed} {name}")
        self.keys = defaultdict[Location, KeyModel](KeyModel)
        self.stopping = threading.Event()
        self._s3 = {
            machine: machine.client(cluster.user_credentials)
            for machine in (*cluster.machines, cluster.standby)
        }
        self._machines = self.verified_site = cluster.machines

    def step(self) -> None:
        raise NotImplementedError

    def run(self) -> None:
        try:
            while not self.stopping.wait(self.chance.uniform(0, 2 * self.pause_seconds)):
                if (site := self.cluster.primary) is not self.verified_site:
                    self.verify_all(site)
                    self.verified_site = site
                with contextlib.suppress(RequestFailed):
                    self.step()
        except Exception:
            self.journal.report_problem(f"{self.name} has stopped: {traceback.format_exc()}")

    def verify_all(self, machines: list[Machine]) -> int:
        """Read and list all keys through these gateways, which stay in use. Count the objects."""
        self._machines = machines
        for location in list(self.keys):
            with contextlib.suppress(RequestFailed):
                self.read(location)
        for bucket in BUCKETS:
            with contextlib.suppress(RequestFailed):
                self.check_listing(bucket)
        return sum(model.current is not None for model in self.keys.values())

    def send(self, operation: str, **arguments: Any) -> Any:
        """Send a request and return the response, in which `Body` is replaced by its bytes."""
        machine, began = self.chance.choice(self._machines), time.monotonic()
        self.journal.count("requests")
        try:
            response = getattr(self._s3[machine], operation)(**arguments)
            if "Body" in response:
                response["Body"] = response["Body"].read()
        except ClientError as error:
            code, message = (error.response["Error"].get(n, "") for n in ("Code", "Message"))
            is_read = operation in ("get_object", "copy_object")
            if is_read and code in ("NoSuchKey", "NoSuchVersion"):
                raise NotFound from error
            if arguments["Bucket"] == LIMITED.name and code == "SlowDown" and "limit" in message:
                self.journal.count("rate-limited requests")
                raise RequestFailed(may_have_applied=False) from error
            cause = f"{error.response['ResponseMetadata']['HTTPStatusCode']} {code}"
        except EndpointConnectionError:
            cause, message = failures.CONNECTION_REFUSED, ""
        except ConnectTimeoutError, ReadTimeoutError:
            cause, message = failures.TIMEOUT, ""
        except BotoCoreError as error:
            is_corrupt = "Checksum" in type(error).__name__
            cause = "wrong checksum" if is_corrupt else failures.CONNECTION_BROKEN
            message = str(error)
        else:
            self.journal.count("bytes written", len(arguments.get("Body", b"")))
            return response
        detail = f"{operation} {arguments['Bucket']}/{arguments.get('Key', '')} {message}"
        raise self.record_failure(began, machine, cause, detail)

    def record_failure(
        self, began: float, machine: Machine, cause: str, detail: str
    ) -> RequestFailed:
        request = failures.FailedRequest(began, time.monotonic(), machine.name, cause, detail)
        self.journal.report_failure(request)
        return RequestFailed(
            may_have_applied=cause not in (failures.CONNECTION_REFUSED, failures.READ_ONLY)
        )

    def new_content(self, bucket: Bucket, *pieces: Piece) -> Content:
        """Return the content of an object whose first request has not been sent yet."""
        return Content(pieces, time.monotonic() + bucket.lifetime_seconds)

    @contextlib.contextmanager
    def writing(self, location: Location, state: State) -> Iterator[None]:
        """Record in the model the outcome of the request that the block sends."""
        began, model = time.monotonic(), self.keys[location]
        try:
            yield
        except RequestFailed as failure:
            if failure.may_have_applied:
                model.record_unknown(state, time.monotonic())
                self.journal.count("writes of unknown outcome")
            raise
        model.record_acknowledged(state, began)
        self.journal.count("acknowledged writes")

    @contextlib.contextmanager
    def comparing(self, location: Location) -> Iterator[KeyModel]:
        """Yield a key's model, and report a Mismatch from the block as a problem."""
        try:
            yield self.keys[location]
        except Mismatch as mismatch:
            self.journal.count("mismatches")
            self.journal.report_problem(f"{' '.join(location.arguments.values())} {mismatch}")

    def download(self, location: Location, **arguments: str) -> bytes | None:
        try:
            response = self.send("get_object", **location.arguments, **arguments)
        except NotFound:
            return None
        if response.get("StorageClass") == COLD_CLASS:
            self.journal.count("reads of transitioned objects")
        if "ServerSideEncryption" in response:
            self.journal.count("reads of encrypted objects")
        body: bytes = response["Body"]
        return body

    def read(self, location: Location) -> None:
        began = time.monotonic()
        body = self.download(location)
        with self.comparing(location) as model:
            must_have_expired = body is None and model.current and not model.unknown
            model.record_read(body, began, time.monotonic())
            if must_have_expired:
                self.journal.count("expired objects")

    def check_listing(self, bucket: Bucket) -> None:
        sizes: dict[str, int] = {}
        arguments = {"Bucket": bucket.name, "Prefix": self.prefix, "MaxKeys": 20}
        while True:
            page = self.send("list_objects_v2", **arguments)
            sizes |= {entry["Key"]: entry["Size"] for entry in page.get("Contents", ())}
            if not page["IsTruncated"]:
                break
            arguments["ContinuationToken"] = page["NextContinuationToken"]
        known = {each.key for each in self.keys if each.bucket == bucket}
        for key in known | set(sizes):
            with self.comparing(Location(bucket, key)) as model:
                model.check_listed_size(sizes.get(key), time.monotonic())
        self.journal.count("listings")
