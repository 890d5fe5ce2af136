"""The differences between AWS and MinIO that the setting `minio_compatibility` chooses between.

Each field has a row in ops/docs/from-minio.md. A leniency that can harm nobody does not belong
here, because it is always on.
"""

from typing import Final

import msgspec


class Dialect(msgspec.Struct, frozen=True, gc=False):
    """The behaviors that follow MinIO instead of AWS."""

    drops_leading_slashes: bool = False
    keeps_plus_signs: bool = False
    allows_any_origin: bool = False
    allows_anonymous_response_headers: bool = False
    allows_rules_without_filter: bool = False
    locks_unverified_uploads: bool = False
    ignores_unknown_roles: bool = False
    returns_200_for_bucket_tags: bool = False
    rejects_existing_buckets: bool = False
    returns_raw_metadata: bool = False
    allows_unsigned_private_acls: bool = False
    adds_grantee_types: bool = False
    lowercases_filter_names: bool = False

    def escape_path(self, raw_path: bytes) -> bytes:
        """Return a path that has the same meaning under AWS's rules, where `+` is a space."""
        return raw_path.replace(b"+", b"%2B") if self.keeps_plus_signs else raw_path


AWS_DIALECT: Final = Dialect()
MINIO_DIALECT: Final = Dialect(**dict.fromkeys(Dialect.__struct_fields__, True))
