"""Ranges of blobs, as RFC 9110 defines them."""

import pytest

from peerdisco_common.rest.errors import BadRequest, RangeNotSatisfiable
from peerdisco_webui.http.conditions import byte_range

pytestmark = pytest.mark.ci


@pytest.mark.parametrize(
    ("header", "size", "expected"),
    [
        ("bytes=0-0", 8, (0, 1)),
        ("bytes=2-", 8, (2, 8)),
        ("Bytes= 2-99 ", 8, (2, 8)),
        ("bytes=-3", 8, (5, 8)),
        ("bytes=-99", 8, (0, 8)),
        ("bytes=-5", 0, None),
        ("bytes=0-1,3-4", 8, None),
        ("lines=0-1", 8, None),
        ("", 8, None),
    ],
)
def test_ranges_follow_the_standard(header, size, expected):
    assert byte_range(header, size) == expected


@pytest.mark.parametrize("header", ["bytes=", "bytes=-", "bytes=5-2", "bytes=x-", "bytes=1-2-3"])
def test_a_malformed_range_is_refused(header):
    with pytest.raises(BadRequest, match="bytes=first-last"):
        byte_range(header, 8)


@pytest.mark.parametrize(("header", "size"), [("bytes=-0", 8), ("bytes=8-", 8), ("bytes=0-", 0)])
def test_an_empty_range_is_unsatisfiable(header, size):
    with pytest.raises(RangeNotSatisfiable):
        byte_range(header, size)


async def test_a_range_beyond_the_end_is_answered_with_the_size(web):
    async with web.post("/api/v1/blobs", data=b"eight by") as response:
        blob = (await response.json())["id"]
    for header in ("bytes=-0", "bytes=8-"):
        async with web.get(f"/api/v1/blobs/{blob}", headers={"Range": header}) as response:
            assert response.status == 416
            assert response.headers["Content-Range"] == "bytes */8"
