"""Encryption of request and response bodies in MinIO's admin API."""

import pytest

from gateway.minio.admin.encryption import DecryptionError, decrypt_message, encrypt_message

BY_MINIO_PY = bytes.fromhex(
    "aa121e9a0eabb28d8c68414c1860c93dbce186d667f6392ad77551f750651d0d0043abd1a9ff0df4c99c128f"
    "65d9e2fed79c19cd450b579f2f98c114d34d351cabadb9d7c7269dae980f8e27d61f94039668837fc7db2391"
    "5f48522547d33f4b239bc55f2f945f"
)
"""This ciphertext was produced by `minio.crypto.encrypt` of minio-py 7.2.20."""


def test_body_encrypted_by_a_minio_client_is_decrypted() -> None:
    plain = decrypt_message("secretsecret", BY_MINIO_PY)
    assert plain == b'{"secretKey":"alicesecret","status":"enabled"}'
    for secret, message in (
        ("another-one", BY_MINIO_PY),
        ("secretsecret", BY_MINIO_PY[:-1]),
        ("secretsecret", BY_MINIO_PY[:40]),
        ("secretsecret", b""),
    ):
        with pytest.raises(DecryptionError):
            decrypt_message(secret, message)


@pytest.mark.parametrize("size", [0, 1, 16 << 10, (16 << 10) + 1])
def test_encrypted_body_round_trips(size: int) -> None:
    plain = b"x" * size
    sealed = encrypt_message("secret", plain, salt=bytes(32), nonce=bytes(8))
    assert decrypt_message("secret", sealed) == plain
