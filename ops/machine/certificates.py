"""Creates and verifies the cluster's own CA and the machines' certificates.

Every machine has the CA's key, so it can renew its certificate while the others are offline. The
certificates have the extensions that Python 3.13 and etcd require.
"""

import base64
import datetime
import ipaddress
import re
from typing import Final

from cryptography import x509
from cryptography.exceptions import InternalError, InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

_CA_VALIDITY_PERIOD: Final = (
    datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC),
    datetime.datetime(9999, 12, 31, 23, 59, 59, tzinfo=datetime.UTC),
)
"""The CA's expiry date: never, because it is not renewed and the clock may be wrong."""
LIFETIME_SECONDS = 90 * 86_400.0
RENEWAL_FRACTION = 1 / 3
"""A certificate is renewed after this fraction of its lifetime."""
_BACKDATE_SECONDS = 3600.0
"""Certificates are backdated by this much, because another machine's clock may be behind."""
_PEM = serialization.Encoding.PEM


def new_key() -> bytes:
    """Generate a P-256 private key in PEM format."""
    return ec.generate_private_key(ec.SECP256R1()).private_bytes(
        _PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def new_ca(key: bytes) -> bytes:
    private = _load_private_key(key)
    # Two CAs are trusted during a rotation, and TLS libraries look an issuer up by its name.
    identifier = x509.SubjectKeyIdentifier.from_public_key(private.public_key()).digest
    name = _common_name(f"Ostraka cluster {identifier[:4].hex()}")
    usage = x509.KeyUsage(
        digital_signature=False,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=True,
        crl_sign=True,
        encipher_only=False,
        decipher_only=False,
    )
    certificate = (
        _certificate_builder(name, name, private, _CA_VALIDITY_PERIOD)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(usage, critical=True)
        .sign(private, hashes.SHA256())
    )
    return certificate.public_bytes(_PEM)


def new_certificate(
    ca_certificate: bytes,
    ca_key: bytes,
    key: bytes,
    name: str,
    address: str,
    now_ns: int,
    *,
    for_loopback: bool = True,
) -> bytes:
    """Issue a machine's certificate in PEM format, for use as TLS server and client."""
    signer, private = x509.load_pem_x509_certificate(ca_certificate), _load_private_key(key)
    hosts = ("127.0.0.1", address, name) if for_loopback else (address, name)
    names = [_subject_alternative_name(text) for text in dict.fromkeys(hosts)]
    usage = x509.ExtendedKeyUsage(
        [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    )
    issuer = x509.AuthorityKeyIdentifier.from_issuer_public_key(
        _load_private_key(ca_key).public_key()
    )
    now = datetime.datetime.fromtimestamp(now_ns / 1e9, datetime.UTC)
    valid = (
        now - datetime.timedelta(seconds=_BACKDATE_SECONDS),
        now + datetime.timedelta(seconds=LIFETIME_SECONDS),
    )
    certificate = (
        _certificate_builder(_common_name(name), signer.subject, private, valid)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(issuer, critical=False)
        .add_extension(x509.SubjectAlternativeName(names), critical=False)
        .add_extension(usage, critical=False)
        .sign(_load_private_key(ca_key), hashes.SHA256())
    )
    return certificate.public_bytes(_PEM)


def fingerprint(ca_certificate: bytes) -> bytes:
    """Return the SHA-256 fingerprint of a PEM certificate. Raises ValueError if it is malformed."""
    return x509.load_pem_x509_certificate(ca_certificate).fingerprint(hashes.SHA256())


def split_bundle(bundle: bytes) -> list[bytes]:
    """Return the certificates in a CA file. During a rotation there are several; the first issues."""
    return [pem for pem in re.split(rb"(?<=-----END CERTIFICATE-----\n)", bundle) if pem] or [b""]


def verify_bundle(bundle: bytes) -> None:
    """Raise ValueError unless a CA file holds only intact, self-signed certificates."""
    for pem in split_bundle(bundle):
        verify_issuer(pem, pem)


def verify_issuer(certificate: bytes, ca_certificate: bytes) -> None:
    """Raise ValueError unless the certificate is intact and signed by the CA."""
    der = _decode_pem(certificate, b"CERTIFICATE")
    try:
        signer = x509.load_pem_x509_certificate(ca_certificate)
        loaded = x509.load_der_x509_certificate(der)
        loaded.verify_directly_issued_by(signer)
        _verify_bit_string(der, loaded.signature)
    except (InvalidSignature, UnsupportedAlgorithm, x509.InvalidVersion, TypeError) as error:
        raise ValueError("the certificate's signature is invalid") from error


def verify_key(key: bytes, certificate: bytes) -> None:
    """Raise ValueError unless the private key is intact and matches the (verified) certificate."""
    der = _decode_pem(key, b"PRIVATE KEY")
    try:
        private = serialization.load_der_private_key(der, None)
    except (UnsupportedAlgorithm, InternalError, TypeError) as error:
        raise ValueError("the key cannot be read") from error
    expected = x509.load_pem_x509_certificate(certificate).public_key()
    if not isinstance(private, ec.EllipticCurvePrivateKey) or private.public_key() != expected:
        raise ValueError("the key does not belong to the certificate")
    point = private.public_key().public_bytes(
        serialization.Encoding.X962, serialization.PublicFormat.UncompressedPoint
    )
    _verify_bit_string(der, point)


def _decode_pem(pem: bytes, label: bytes) -> bytes:
    """Return the DER content of a PEM block. Raises ValueError.

    The framing must be exact, because etcd, gRPC and OpenSSL each tolerate different damage.
    """
    der = base64.b64decode(b"".join(pem.split(b"\n")[1:-2]), validate=True)
    body = base64.b64encode(der)
    lines = [body[start : start + 64] for start in range(0, len(body), 64)]
    if pem != b"\n".join([b"-----BEGIN %s-----" % label, *lines, b"-----END %s-----\n" % label]):
        raise ValueError("the PEM framing is damaged")
    return der


def _verify_bit_string(der: bytes, content: bytes) -> None:
    """Check an ASN.1 bit string's padding count and first byte.

    etcd rejects damage there that the cryptography package accepts.
    """
    if content[1:] in der and b"\0" + content not in der:
        raise ValueError("a bit string is damaged")


def needs_renewal(certificate: bytes, now_ns: int) -> bool:
    """Return whether the certificate should be renewed.

    This includes a certificate that is not valid yet, because it was issued while the clock was
    ahead.
    """
    parsed = x509.load_pem_x509_certificate(certificate)
    life = (parsed.not_valid_after_utc - parsed.not_valid_before_utc).total_seconds()
    life -= _BACKDATE_SECONDS
    left = parsed.not_valid_after_utc.timestamp() - now_ns / 1e9
    is_not_yet_valid = parsed.not_valid_before_utc.timestamp() > now_ns / 1e9
    return is_not_yet_valid or left < life * (1 - RENEWAL_FRACTION)


def is_for_address(certificate: bytes, address: str) -> bool:
    extensions = x509.load_pem_x509_certificate(certificate).extensions
    names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    return _subject_alternative_name(address) in list(names)


def _subject_alternative_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _certificate_builder(
    subject: x509.Name,
    issuer: x509.Name,
    private: ec.EllipticCurvePrivateKey,
    valid: tuple[datetime.datetime, datetime.datetime],
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(private.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(valid[0])
        .not_valid_after(valid[1])
        .add_extension(
            x509.SubjectKeyIdentifier.from_public_key(private.public_key()), critical=False
        )
    )


def _common_name(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name[:64])])


def _load_private_key(key: bytes) -> ec.EllipticCurvePrivateKey:
    private = serialization.load_pem_private_key(key, None)
    assert isinstance(private, ec.EllipticCurvePrivateKey)
    return private
