"""Makes self-signed certificates for loopback addresses."""

import datetime
import ipaddress
import re
import subprocess
from collections.abc import Sequence
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

BY_HAND = Path(__file__).parents[3] / "ops" / "docs" / "by-hand.md"


def certificate_for_loopback(
    folder: Path, addresses: Sequence[str] = ("127.0.0.1",), *, hours_left: float = 1
) -> tuple[Path, Path]:
    """Write a self-signed certificate and its key, and return both paths."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "node")])
    hosts = [x509.IPAddress(ipaddress.ip_address(address)) for address in addresses]
    now = datetime.datetime.now(datetime.UTC)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(1)
        .not_valid_before(now - datetime.timedelta(hours=1))
        .not_valid_after(now + datetime.timedelta(hours=hours_left))
        .add_extension(x509.SubjectAlternativeName(hosts), False)
        .sign(key, hashes.SHA256())
    )
    pem = serialization.Encoding.PEM
    (folder / "cert.pem").write_bytes(certificate.public_bytes(pem))
    (folder / "key.pem").write_bytes(
        key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    )
    return folder / "cert.pem", folder / "key.pem"


def documented_certificates(folder: Path) -> None:
    """Create certificates for localhost by running the commands in the documentation."""
    blocks = re.findall(r"```sh\n(.*?)```", BY_HAND.read_text(), re.DOTALL)
    (commands,) = [block for block in blocks if "openssl req -x509" in block]
    commands = commands.replace("HOST:IP", "localhost:127.0.0.1")
    subprocess.run(["bash", "-euc", commands], cwd=folder, check=True, capture_output=True)
