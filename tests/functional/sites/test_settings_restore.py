"""A metadata backup restores users and settings onto new drives."""

from pathlib import Path

import pytest

from tests.support.admin_callers import create_administrator, rights_of
from tests.support.backups import create_current_backup
from tests.support.iam_clients import User, client_of, policy
from tests.support.site_pair import outcome, read_store, two_sites


@pytest.mark.faults
def test_old_keys_and_settings_work_in_a_new_store(tmp_path: Path) -> None:
    file = tmp_path / "backup.tar"
    with two_sites(tmp_path) as sites:
        old, new = sites.first, sites.second
        s3, iam = old.client(), client_of(old, "iam", *old.credentials)
        user, deleted = User(old, iam, "app"), User(old, iam, "former")
        iam.put_user_policy(UserName="app", PolicyName="p", PolicyDocument=policy("Allow", "*"))
        iam.delete_access_key(UserName="former", AccessKeyId=deleted.key)
        for number in range(60):  # more than one transaction, and than an ordinary request
            iam.create_user(
                UserName=f"u{number}", Tags=[{"Key": k, "Value": "v" * 256} for k in "abcde"]
            )
        administrator = create_administrator(old, "ada")
        old.admin("kms-key", "create", "own")
        s3.create_bucket(Bucket="clock")
        s3.create_bucket(Bucket="data", ObjectLockEnabledForBucket=True)
        s3.put_object(Bucket="data", Key="lost")
        create_current_backup(
            s3,
            "clock",
            file,
            lambda name: old.admin(
                "backup", "create", name, "--cluster-key-file", str(old.directory / "cluster.key")
            ),
        )

        restore = "backup", "restore-settings", str(file)
        assert new.admin(*restore) == {"accounts": 1, "access_keys": 2, "buckets": 2}
        restored = read_store(new)
        assert restored.keys() == {("clock",), ("data",)}
        assert restored["data",] == read_store(old)["data",]
        assert (
            client_of(new, "iam", *new.credentials).list_users()["Users"]
            == iam.list_users()["Users"]
        )
        encryption = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "own"}
        new.client(user.key, user.secret).put_object(Bucket="data", Key="k", **encryption)
        assert rights_of(new, administrator) == "administrator"
        for credentials in ((deleted.key, deleted.secret), old.credentials):
            assert outcome(new.client(*credentials).list_buckets) == "InvalidAccessKeyId"
        for store in (old, new):  # it would bring revoked keys back
            assert "new, empty store" in store.refused(*restore)
