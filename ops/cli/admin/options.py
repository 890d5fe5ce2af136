"""Options that `ostraka admin` commands share."""

import json
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any, TypeVar
from urllib.parse import quote, urlencode

import msgspec
import typer

from ops.cli.admin.client import TIMEOUT_SECONDS, URL_DEFAULT, AdminRequestError, call
from ops.cli.option_groups import with_option_groups
from ops.config.errors import ConfigError
from ops.errors import OperationFailed, RequestRejected

Url = Annotated[
    str, typer.Option(help="URL of the admin port. A store on this machine is found without it.")
]
Dir = Annotated[
    Path | None,
    typer.Option(
        "--dir",
        help="Directory of the store, which has its ports and root credentials. Default: the store "
        "that runs on this machine, unless the environment has credentials.",
    ),
]
Bucket = Annotated[str, typer.Argument(metavar="BUCKET", help="Name of the bucket.")]
Json = Annotated[bool, typer.Option("--json", help="Print JSON.")]


def path_with_query(path: str, parameters: Mapping[str, str]) -> str:
    """Append a query to a path, encoding spaces as %20 as the signature requires."""
    return f"{path}?{urlencode(parameters, quote_via=quote)}" if parameters else path


T = TypeVar("T")


@dataclass(frozen=True, slots=True, kw_only=True)
class AdminOptions:
    """The options of every command that uses the admin API: where to send it, and how to print."""

    url: Url = URL_DEFAULT
    directory: Dir = None
    as_json: Json = False

    def send(
        self, method: str, path: str, body: object = None, timeout_seconds: float = TIMEOUT_SECONDS
    ) -> Any:
        """Send a signed request and return its JSON. Raises ConfigError and OperationFailed."""
        try:
            document = msgspec.to_builtins(body)
            return call(
                self.url, self.directory, method, path, document, timeout_seconds=timeout_seconds
            )
        except AdminRequestError as error:
            failure = OperationFailed if error.is_transient else RequestRejected
            kind = ConfigError if error.code == "all_requires_cluster" else failure
            raise kind(self.explain_error(error, body)) from None

    def explain_error(self, error: AdminRequestError, body: Any) -> str:
        """Return the message to print for a rejected request that had this body."""
        return str(error)

    def request(
        self,
        model: type[T],
        method: str,
        path: str,
        body: object = None,
        timeout_seconds: float = TIMEOUT_SECONDS,
    ) -> T:
        """Send a signed request and decode the response as `model`."""
        response = self.send(method, path, body, timeout_seconds)
        try:
            return msgspec.convert(response, model, strict=False)
        except msgspec.ValidationError as error:
            raise OperationFailed(
                f"the admin port sent an unexpected response ({error}): check that --url names an"
                " admin port, and that it runs the same release as this command"
            ) from None

    def get(self, model: type[T], path: str, **query: str) -> T:
        return self.request(model, "GET", path_with_query(path, query))

    def pages(
        self,
        model: type[T],
        path: str,
        query: Mapping[str, str],
        cursor_of: Callable[[T], str | None],
        *,
        parameter: str = "after",
        timeout_seconds: float = TIMEOUT_SECONDS,
    ) -> Iterator[T]:
        """Yield the pages of a listing, sending each one's cursor as `parameter` until one has none."""
        while True:
            page = self.request(model, "GET", path_with_query(path, query), None, timeout_seconds)
            yield page
            if not (cursor := cursor_of(page)):
                return
            query = {**query, parameter: cursor}

    def delete(self, collection: str, name: str) -> None:
        """Delete a named resource, and print the confirmation."""
        self.send("DELETE", named_resource_path(collection, name))
        typer.echo(json.dumps({"deleted": name}) if self.as_json else f"deleted {name}")


def command(
    app: typer.Typer, name: str, **settings: Any
) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Return a decorator that registers a command and expands its groups of options."""
    return lambda function: app.command(name, **settings)(with_option_groups(function))


def named_resource_path(collection: str, name: str) -> str:
    """Return the path of a named resource in a collection, with the name percent-encoded."""
    return f"{collection}/{quote(name, safe='')}"
