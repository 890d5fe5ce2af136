"""Keeps clients away from a restarted etcd member until its data has been compared with the other members' data.

etcd rebuilds its index from the database file at every start, so one flipped bit can make a key vanish without any
error. etcd cannot take part in Raft without serving clients, but it reads its certificate file for every new
connection. A closed gate is therefore a certificate that does not name the member's address: clients fail the TLS
handshake and use another member. An open gate is a symbolic link to the machine's real certificate.
"""

from pathlib import Path
from typing import Final

from ops.machine import certificates
from ops.machine.directory import MachineDirectory
from ops.store.directory import write_durably
from placement.runtime.paths import is_symbolic_link

_UNVERIFIED_NAME: Final = "unverified.invalid"


class ClientGate:
    """Blocks or admits the local etcd member's clients by swapping its client port's
    certificate.
    """

    def __init__(self, directory: MachineDirectory) -> None:
        self._directory = directory
        self.path: Final[Path] = directory.certificate.with_name("etcd.crt")

    def close(self, now_ns: int) -> None:
        """Make the TLS handshake fail for new etcd clients. Raises OSError."""
        directory = self._directory
        certificate = certificates.new_certificate(
            directory.ca_certificate.read_bytes(),
            directory.ca_key.read_bytes(),
            directory.key.read_bytes(),
            _UNVERIFIED_NAME,
            _UNVERIFIED_NAME,
            now_ns,
            for_loopback=False,
        )
        write_durably(self.path, certificate)

    def open(self) -> None:
        """Let clients connect to the etcd member. Raises OSError."""
        link = self.path.with_suffix(".link")
        link.unlink(missing_ok=True)
        link.symlink_to(self._directory.certificate.name)
        link.rename(self.path)

    def close_if_damaged(self, now_ns: int) -> None:
        """Block etcd's clients if the client port's certificate is missing, unusable or misdated.

        This writes a new certificate, without which the member could not be verified. Raises
        OSError.
        """
        try:
            if not is_symbolic_link(self.path):
                certificate = self.path.read_bytes()
                certificates.verify_issuer(certificate, self._directory.ca_certificate.read_bytes())
                certificates.verify_key(self._directory.key.read_bytes(), certificate)
                if certificates.needs_renewal(certificate, now_ns):
                    self.close(now_ns)
        except FileNotFoundError, ValueError:
            self.close(now_ns)

    def current_block_id(self) -> bytes | None:
        """Return an id that changes each time etcd's clients are blocked, or None if unblocked."""
        try:
            return None if is_symbolic_link(self.path) else self.path.read_bytes()
        except FileNotFoundError:
            return None
