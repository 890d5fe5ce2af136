"""The address and keys of the source and the destination of an import."""

from dataclasses import dataclass

from gateway.s3.signing import SigningCredentials


@dataclass(frozen=True, slots=True)
class Endpoint:
    """An S3 store. `url` has no path.

    `ca_file` names the CA certificates that verify an HTTPS server, or is "" for the system's. With
    `is_pinned`, it is the server's own certificate, which is trusted for any host name.
    """

    url: str
    credentials: SigningCredentials
    ca_file: str = ""
    is_pinned: bool = False
