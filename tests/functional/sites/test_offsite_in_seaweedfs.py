"""An offsite copy in a real SeaweedFS, whose listings repeat the name that they start after."""

from contextlib import closing
from pathlib import Path

from tests.support.offsite_copy import OffsiteCopy, catch_up
from tests.support.seaweedfs_process import needs_seaweedfs, seaweedfs_server
from tests.support.site_pair import read_store


@needs_seaweedfs
def test_a_copy_of_several_pages_is_compared_and_restored(tmp_path: Path) -> None:
    with (
        seaweedfs_server(tmp_path / "weed") as server,
        closing(OffsiteCopy(tmp_path, server)) as copy,
        copy.new_store() as store,
    ):
        s3 = store.client()
        s3.create_bucket(Bucket="data")
        for number in range(25):
            s3.put_object(Bucket="data", Key=f"{number % 3}/{number}", Body=b"%d" % number)
        copy.start(store)
        catch_up(store)
        result = store.admin("offsite", "compare")
        assert (result["records"], result["different"]) == (25, 0)
        with copy.restored() as new:
            assert read_store(new) == read_store(store)
