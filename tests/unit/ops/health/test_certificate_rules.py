"""Health follows the certificates that are loaded, not those in the files."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from ops.health.assess import assess_health
from placement.runtime.certificates import LoadedCertificate, LoadedFile, describe_file
from placement.runtime.tls import (
    TlsFiles,
    check_loaded_certificates,
    client_context,
    server_context,
)
from tests.support.doubles.certificates import certificate_for_loopback
from tests.support.doubles.health_inputs import machine

DAY = 86_400


def loaded_from(path: Path) -> list[LoadedFile]:
    return [each for each in check_loaded_certificates() if each.path == str(path)]


@pytest.mark.parametrize(
    ("days_left", "lifetime", "is_ca", "codes"),
    [
        ([22], 365, False, []),
        ([20], 365, False, ["certificate_expiring"]),
        ([2], 6, False, []),
        ([1], 6, False, ["certificate_expiring"]),
        ([-1, 300], 365, False, ["certificate_expired"]),
        ([-1], 365, True, ["certificate_expired"]),
        ([-1, 5, 300], 365, True, ["certificate_expiring", "bundled_ca_expired"]),
    ],
)
def test_an_expiry_is_one_problem_for_all_services(days_left, lifetime, is_ca, codes):
    found = tuple(
        LoadedCertificate(each * DAY, (each - lifetime) * DAY, "CN=a") for each in days_left
    )
    files = [LoadedFile("/c", found, is_ca)]
    inputs = replace(machine("uuuuuu"), certificates={"a": files, "b": files}, now_seconds=0)
    assert [each.code for each in assess_health(inputs).problems] == codes


def test_a_failed_reload_shows_without_a_connection(tmp_path):
    certificate, key = certificate_for_loopback(tmp_path)
    context, old_key = server_context(str(certificate), str(key)), key.read_bytes()
    (original,) = loaded_from(certificate)
    certificate_for_loopback(tmp_path, hours_left=1000)
    key.rename(tmp_path / "new")
    key.write_bytes(old_key)
    (failed,) = loaded_from(certificate)
    assert "mismatch" in failed.reload_error
    assert failed.certificates == original.certificates
    (tmp_path / "new").rename(key)
    (renewed,) = loaded_from(certificate)
    assert not renewed.reload_error
    assert renewed.certificates > original.certificates
    del context


def test_every_ca_of_a_bundle_counts_unless_it_was_renewed(tmp_path):
    pems = [certificate_for_loopback(tmp_path, hours_left=each)[0].read_bytes() for each in (9, 5)]
    other, old = map(x509.load_pem_x509_certificate, pems)
    key: Any = serialization.load_pem_private_key((tmp_path / "key.pem").read_bytes(), None)
    validity = (old.not_valid_before_utc, other.not_valid_after_utc)
    renewal = x509.CertificateBuilder(old.issuer, old.subject, old.public_key(), 1, *validity)
    bundle = tmp_path / "bundle"
    bundle.write_bytes(b"".join(pems))
    context = client_context(TlsFiles(str(bundle)))
    first, last = (each.not_valid_after_utc.timestamp() for each in (old, other))
    assert [each.expires_seconds for each in loaded_from(bundle)[0].certificates] == [first, last]
    pems.append(renewal.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM))
    bundle.write_bytes(b"".join(pems))
    assert [each.expires_seconds for each in loaded_from(bundle)[0].certificates] == [last, last]
    del context
    assert loaded_from(bundle) == []
    assert describe_file("/c", (pems[0], b"damaged"), is_ca=True).has_unknown_expiry
