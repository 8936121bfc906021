"""The options with which S3 is opened. No request is sent."""

import pytest

from peerdisco.stores.s3 import S3Store

s3fs = pytest.importorskip("s3fs", reason="needs s3fs")
pytestmark = pytest.mark.ci


def test_the_parts_of_an_upload_have_one_size_unless_the_user_objects():
    assert S3Store(s3fs.S3FileSystem(anon=True), "lake")._system.fixed_upload_size
    system = s3fs.S3FileSystem(anon=True, fixed_upload_size=False)
    assert not S3Store(system, "lake")._system.fixed_upload_size
