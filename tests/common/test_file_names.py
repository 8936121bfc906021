"""Names of files in the entries of tags, on pages, and in downloads."""

import os

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peerdisco_common.rest.disco_urls import disco_blob_url, disco_entry, stored_entry
from peerdisco_common.rest.file_names import (
    FileName,
    Part,
    chunk_url,
    disco_name,
    file_name,
    file_url,
    readable,
    stored_files,
)

pytestmark = pytest.mark.ci

BLOB = "b3-" + "a" * 64
NAMES = [
    "log",
    "a.b",
    "a_b",
    "a b",
    "июнь.csv",
    "июль.csv",
    "ИЮЛЬ.csv",
    "é",
    "e\u0301",
    "100%.txt",
    "100%25.txt",
    "$1-2-3",
    "name=x",
    "vol0",
    "..",
    "a/b",
    "\u202egpj.exe",
    "line\nend",
    os.fsdecode(b"caf\xe9"),
    "x" * 600,
    "x" * 601,
]


def test_encoded_names_are_unique_and_reversible():
    urls = [file_url(BLOB, name, 1.0) for name in NAMES]
    assert len(set(urls)) == len(NAMES)
    assert [file_name(["blob:x", url]) for url in urls] == [FileName(name) for name in NAMES]


@given(
    st.binary(min_size=1, max_size=40).map(os.fsdecode),
    st.sampled_from([Part(), Part("records", 3, 10**15)]),
)
def test_every_possible_file_name_is_reversible(name, part):
    assert file_name([file_url(BLOB, name, 5.5)]) == FileName(name)
    assert file_name([chunk_url(BLOB, name, part)]) == FileName(name, part)


def test_a_shown_name_is_one_word_without_control_characters():
    for name in NAMES:
        url = file_url(BLOB, name, 1.0)
        assert url.split() == [url]
        assert url.encode().decode().isprintable()


def test_a_name_cannot_overwrite_a_message():
    assert str(FileName("a\x1b[31m\nb\u202etxt.exe")) == r"a\x1b[31m\nb\u202etxt.exe"
    assert str(FileName("юни é.csv", Part("lines", 3, 5))) == "lines 3 to 5 of юни é.csv"


@pytest.mark.quick
def test_disco_programs_see_safe_names():
    """So do nodes and programs of earlier releases."""
    for name in NAMES:
        stored = stored_entry([f"blob:{BLOB}", file_url(BLOB, name, 1.0)])
        assert stored == (f"blob:{BLOB}", file_url(BLOB, name, 1.0))
        assert disco_entry("h", stored) == [disco_blob_url("h", BLOB, f"{disco_name(name)}$0-1-0")]
    assert file_url(BLOB, "log", 1.0) == f"disco://localhost/ddfs/vol0/blob/{BLOB}/log$0-1-0"


@pytest.mark.quick
def test_a_sanitized_file_name_from_an_earlier_release_is_marked_as_inexact():
    assert file_name([disco_blob_url("h", BLOB, "a_b$1-2-3")]) == FileName("a_b", is_exact=False)
    assert file_name([disco_blob_url("h", BLOB, "a:b-c$1-2-3")]) == FileName("a:b-c")
    assert file_name([f"blob:{BLOB}"]) is None


def test_readable_turns_named_file_urls_into_blob_urls_without_duplicates():
    named = file_url(BLOB, "июнь.csv", 1.0)
    assert readable([f"blob:{BLOB}", named]) == readable([named]) == (f"blob:{BLOB}",)
    assert readable(["http://x/y", named]) == ("http://x/y", f"blob:{BLOB}")


async def put(web):
    async with web.post("/api/v1/blobs", data=b"text") as response:
        blob: str = (await response.json())["id"]
    return blob


async def test_the_page_of_a_tag_shows_names_and_downloads_use_them(web):
    blob = await put(web)
    urls = (
        (f"blob:{blob}", file_url(blob, "июнь <b>.csv", 1.0)),
        (f"blob:{blob}", chunk_url(blob, "big.log", Part("lines", 2, 3))),
    )
    async with web.put("/api/v1/tags/t", json={"urls": urls}) as response:
        assert response.status == 200
    async with web.get("/data/t") as response:
        html = await response.text()
    assert ">июнь &lt;b&gt;.csv</a>" in html
    assert ">lines 2 to 3 of big.log</a>" in html
    link = html.partition('href="/api/v1/tags/t/files/')[2].partition('"')[0]
    async with web.get(f"/api/v1/tags/t/files/{link}") as response:
        disposition = response.content_disposition
        assert await response.read() == b"text"
    assert disposition is not None
    assert disposition.filename == "июнь <b>.csv"


@pytest.mark.parametrize(
    ("name", "header"),
    [
        ("a b.csv", 'filename="a b.csv"'),
        ('"; x="', "filename=\"%22%3B%20x%3D%22\"; filename*=UTF-8''%22%3B%20x%3D%22"),
        ("../../etc/passwd", 'filename="passwd"'),
        ("..\\x\r\nSet-Cookie: a", None),
        ("..", f'filename="{BLOB[:3]}'),
        ("a/", f'filename="{BLOB[:3]}'),
    ],
)
async def test_a_download_has_a_name_without_folders(web, name, header):
    blob = await put(web)
    async with web.get(f"/api/v1/blobs/{blob}", params={"name": name}) as response:
        given_header = response.headers["Content-Disposition"]
        assert "Set-Cookie" not in response.headers
    assert given_header.startswith(f"attachment; {header or 'filename='}")
    assert "\\" not in given_header


@pytest.mark.quick
def test_consecutive_chunks_are_grouped_into_one_stored_file():
    def chunk(name, *numbers):
        return [f"blob:{BLOB}", chunk_url(BLOB, name, Part("lines", *numbers))]

    entries = [
        *(chunk("a.csv.gz", 1, 5), chunk("a.csv.gz", 6, 9)),
        *(chunk("a.csv.gz", 1, 5), chunk("a.csv.gz", 7, 8), chunk("a.csv.gz", 9, 9)),
        *(chunk("b"), chunk("b")),
        [f"blob:{BLOB}", file_url(BLOB, "c.gz", 1.0)],
        *([f"blob:{BLOB}"], ["tag://other"]),
    ]
    assert [
        ("a.csv", 2),
        ("lines 1 to 5 of a.csv", 1),
        ("lines 7 to 9 of a.csv", 2),
        *[("b", 1)] * 2,
        ("c.gz", 1),
        *[("", 1)] * 2,
    ] == [(file.content_name, len(file.entries)) for file in stored_files(entries)]
