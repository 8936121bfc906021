"""Web archives produce the right rows, or an error that names the file and the offset."""

import gzip
import hashlib
import io
import lzma
import struct
import tracemalloc
import warnings
import zipfile
import zlib
from compression import zstd
from datetime import UTC, datetime
from itertools import accumulate

import pytest

pytest.importorskip("duckdb")
brotli = pytest.importorskip("brotli")
warcio = pytest.importorskip("warcio")

from peerdisco import BadInput, read  # noqa: E402
from peerdisco.dataflow.errors import BadRow  # noqa: E402
from peerdisco.dataflow.texts import zstd_frames  # noqa: E402
from peerdisco.dataset.execution import running  # noqa: E402
from peerdisco.dataset.sources import warc  # noqa: E402
from peerdisco.functions import warc_reader  # noqa: E402

pytestmark = pytest.mark.ci

URL = "http://example.com/"
DATE = datetime(2026, 5, 4, 3, 2, 1, tzinfo=UTC)
PAGE = b"<p>Some text, and some more text.\r\n\r\nWARC/1.0\r\n" * 3


def record(block, kind="response", *, extra=b"", wrong_by=0, url=URL, date="2026-05-04T03:02:01Z"):
    fields = f"WARC-Type: {kind}\r\nWARC-Target-URI: {url}\r\nWARC-Date: {date}\r\n".encode()
    length = b"Content-Length: %d\r\n" % (len(block) + wrong_by)
    return b"WARC/1.0\r\n" + fields + extra + length + b"\r\n" + block + b"\r\n\r\n"


def response(body, headers=b"", **options):
    return record(b"HTTP/1.1 200 OK\r\n" + headers + b"\r\n" + body, **options)


def chunked(body):
    return b"5;a=b\r\n%b\r\n%08X\r\n%b\r\n0\r\nA: b\r\n\r\n" % (body[:5], len(body) - 5, body[5:])


def rows_of(data, **options):
    return list(warc_reader(io.BytesIO(data), url="a.warc", **options))


def payloads_of(data, **options):
    return [row["payload"] for row in rows_of(data, **options)]


RECORDS = [response(b"page %d\r\n" % number) for number in range(3)]
PAYLOADS = [b"page %d\r\n" % number for number in range(3)]
MEMBERS = [gzip.compress(one) for one in RECORDS]


@pytest.mark.quick
def test_each_type_of_record_has_its_row():
    text = b"Content-Type: text/plain\r\n"
    html = b"content-TYPE: text/html;\r\n charset=koi8-r\r\nPowered by\r\nX: \xff\r\n"
    archive = [
        response(PAGE, html, url=f"<{URL}>"),
        record(b"POST / HTTP/1.1\r\n" + text + b"\r\nq=1", "request"),
        record(b"HTTP/2 304\r\nContent-Encoding: br\r\n\r\n", "revisit"),
        record(b"", "revisit", date="2026-05-04T03:02:01.000000999Z"),
        record(b"HTTP/1.1 200 is a status", "conversion", extra=text),
        record(b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 404 No\n\n\r\nbody"),
        record(b"no header\r\n\r\nat all", date="2026-05-04T05:02:01+02:00"),
        record(b"A 192.0.2.1", extra=text, url="dns:example.com"),
    ]
    assert [tuple(row.values()) for row in rows_of(b"".join(archive))] == [
        (URL, DATE, "response", 200, "text/html; charset=koi8-r", PAGE),
        (URL, DATE, "request", None, "text/plain", b"q=1"),
        (URL, DATE, "revisit", 304, None, b""),
        (URL, DATE, "revisit", None, None, b""),
        (URL, DATE, "conversion", None, "text/plain", b"HTTP/1.1 200 is a status"),
        (URL, DATE, "response", 404, None, b"\r\nbody"),
        (URL, DATE, "response", None, None, b"no header\r\n\r\nat all"),
        ("dns:example.com", DATE, "response", None, "text/plain", b"A 192.0.2.1"),
    ]


def test_a_url_need_not_be_utf8():
    [row] = rows_of(response(PAGE, url="http://a/\b?").replace(b"?", b"\xe9"))
    assert row["url"] == "http://a/\bé"


@pytest.mark.parametrize("compress", [bytes, gzip.compress, lzma.compress, zstd.compress])
def test_files_are_compressed_by_record_or_as_a_whole(compress):
    assert payloads_of(b"".join(map(compress, RECORDS))) == PAYLOADS
    assert payloads_of(compress(b"".join(RECORDS))) == PAYLOADS


def test_the_rows_equal_those_of_fastwarc():
    fastwarc = pytest.importorskip("fastwarc.warc")
    writer = warcio.WARCWriter(file := io.BytesIO())
    for encoding, body in (("gzip", gzip.compress(PAGE)), ("br", brotli.compress(PAGE))):
        http = warcio.StatusAndHeaders("201 Created", [("Content-Encoding", encoding)], "HTTP/1.1")
        block = io.BytesIO(body)
        written = writer.create_warc_record(URL, "response", block, len(body), http_headers=http)
        writer.write_record(written)
    expected = [
        (one.record_date, one.http_headers.status_code, one.reader.read())
        for one in fastwarc.ArchiveIterator(io.BytesIO(file.getvalue()), auto_decode="all")
    ]
    rows = rows_of(file.getvalue())
    assert [(row["date"], row["status"], row["payload"]) for row in rows] == expected
    assert len(rows) == 2


ENCODED = {
    b"Transfer-Encoding: Chunked": chunked(PAGE),
    b"Content-Encoding: GZIP": gzip.compress(PAGE),
    b"Content-Encoding: x-gzip": gzip.compress(PAGE[:9]) + gzip.compress(PAGE[9:]) + b"\n",
    b"Content-Encoding: deflate": zlib.compress(PAGE),
    b"Content-Encoding: identity, deflate": zlib.compress(PAGE, wbits=-15),
    b"Content-Encoding: br": brotli.compress(PAGE),
    b"Content-Encoding: zstd": zstd.compress(PAGE),
    b"Transfer-Encoding: gzip, chunked": chunked(gzip.compress(PAGE)),
    b"Content-Encoding: br\r\nContent-Encoding: gzip": gzip.compress(brotli.compress(PAGE)),
}


@pytest.mark.parametrize("header", ENCODED)
def test_encodings_are_undone_unless_the_crawler_has_done_so(header):
    body, header = ENCODED[header], header + b"\r\n"
    assert payloads_of(response(body, header) + response(PAGE, header)) == [PAGE, PAGE]
    cut = body[: len(body) // 2]
    with pytest.raises(BadRow, match=r"a\.warc, offset 0: cannot decode .* truncated"):
        rows_of(response(cut, header))
    with warnings.catch_warnings(record=True, action="always") as caught:
        [part] = payloads_of(response(cut, header, extra=b"WARC-Truncated: length\r\n"))
    assert part
    assert caught or PAGE.startswith(part)


@pytest.mark.parametrize(
    ("header", "body"),
    [
        (b"Transfer-Encoding: chunked", b"17\r\n"),
        (b"Content-Encoding: gzip", gzip.compress(PAGE, mtime=0)[:11]),
        (b"Content-Encoding: br, gzip", gzip.compress(brotli.compress(PAGE), mtime=0)[:11]),
        (b"Content-Encoding: zstd", zstd.compress(PAGE)[:-1]),
    ],
    ids=["chunked", "gzip", "two codings", "zstd"],
)
def test_a_part_that_is_too_short_to_decode_is_kept_with_one_warning(header, body):
    record = response(body, header + b"\r\n", extra=b"WARC-Truncated: length\r\n")
    with pytest.warns(UserWarning, match="still encoded") as caught:
        assert payloads_of(record * 2) == [body, body]
    assert len(caught) == 1


@pytest.mark.parametrize(
    "body",
    [b"0\n17\n4\n", b"0\r\n17\r\n", b"0\n", b"0\r\n", b"0\na: b\n\n", b"17\n", b"1\n2\n0\n3\n"],
)
@pytest.mark.parametrize("extra", [b"", b"WARC-Truncated: length\r\n"])
def test_a_decoded_body_that_starts_like_a_chunk_is_kept(body, extra):
    assert payloads_of(response(body, b"Transfer-Encoding: chunked\r\n", extra=extra)) == [body]


def test_only_a_body_that_encodes_nothing_becomes_empty():
    chunks, compressed = b"Transfer-Encoding: chunked\r\n", b"Content-Encoding: br\r\n"
    empty = [response(body, chunks) for body in (b"0\r\n\r\n", b"000;a\r\nA: b\r\n\r\n")]
    assert payloads_of(b"".join(empty) + response(brotli.compress(b""), compressed)) == [b""] * 3
    assert payloads_of(response(b"1\na\n0\n\n", chunks)) == [b"a"]
    for digit in (b"%d" % number for number in range(10)):
        assert payloads_of(response(digit, compressed)) == [digit]


def test_invalid_dates_are_null_and_cause_one_warning():
    dates = ("2009-03-65T08:43:19-0800", "soon", "0001-01-01T00:00:00+01:00")
    with pytest.warns(UserWarning, match="WARC-Date") as caught:
        rows = rows_of(b"".join(response(PAGE, date=date) for date in dates) + RECORDS[0])
    assert [row["date"] for row in rows] == [None, None, None, DATE]
    assert len(caught) == 1


def test_values_that_are_no_codings_are_ignored_with_one_warning():
    archive = response(PAGE, b"Content-Encoding: ISO-8859-1\r\n")
    archive += response(gzip.compress(PAGE), b"Content-Encoding: gzip, aws-chunked\r\n")
    with pytest.warns(UserWarning, match="no registered coding") as caught:
        assert payloads_of(archive) == [PAGE, PAGE]
    assert len(caught) == 1


@pytest.mark.parametrize("store", [bytes, zstd.compress])
def test_a_zstd_file_may_begin_with_its_dictionary(store, monkeypatch):
    payloads = [b"page %x" % number**9 for number in range(3000)]
    records = list(map(response, payloads))
    dictionary = zstd.train_dict(records, 100_000)
    frames = b"".join(zstd.compress(record, zstd_dict=dictionary) for record in records)
    stored = store(dictionary.dict_content)
    archive = struct.pack("<II", 0x184D2A5D, len(stored)) + stored + frames
    assert payloads_of(archive * 2) == payloads * 2
    with pytest.raises(BadRow, match="dictionary that the file does not contain"):
        rows_of(frames)
    with pytest.raises(BadRow, match="truncated"):
        rows_of(archive[:100])
    monkeypatch.setattr(zstd_frames, "DICTIONARY_BYTES_MAX", len(dictionary) - 1)
    with pytest.raises(BadRow, match="dictionary exceeds the limit"):
        rows_of(archive)


def test_other_formats_are_unsupported_and_not_damaged():
    arc = b"filedesc://a.arc 0.0.0.0 20050614070144 text/plain 9\n1 0 Alexa\n\n"
    with zipfile.ZipFile(wacz := io.BytesIO(), "w") as package:
        package.writestr("datapackage.json", "{}")
        package.writestr("archive/data.warc.gz", MEMBERS[0])
    for data, name in ((arc, "ARC"), (gzip.compress(arc), "ARC"), (wacz.getvalue(), "WACZ")):
        with pytest.raises(BadRow, match=f" {name} .* not supported") as refusal:
            rows_of(data)
        assert "intact" not in str(refusal.value)


@pytest.mark.parametrize("parts", [RECORDS, MEMBERS])
def test_a_file_that_is_cut_within_a_record_is_an_error(parts):
    data, starts = b"".join(parts), [0, *accumulate(map(len, parts))]
    for size in set(range(len(data))) - set(starts[1:]):
        offset = max(start for start in starts if start <= size)
        with pytest.raises(BadRow, match=rf"^a\.warc, offset {offset}: "):
            rows_of(data[:size])


def test_a_changed_byte_in_a_gzip_member_is_an_error():
    start = len(MEMBERS[0])
    for position in range(start + 10, start + len(MEMBERS[1])):  # The header has no checksum.
        data = bytearray(b"".join(MEMBERS))
        data[position] ^= 1
        with pytest.raises(BadRow, match=rf"^a\.warc, offset {start}: "):
            rows_of(data)


@pytest.mark.parametrize("compress", [bytes, gzip.compress])
def test_a_wrong_length_is_an_error(compress):
    first, last = compress(RECORDS[0]), compress(RECORDS[2])
    for wrong_by in (*range(-20, 0), *range(1, 20), 10**6, 10**15):
        with pytest.raises(BadRow, match=rf"offset {len(first)}: .*Content-Length"):
            rows_of(first + compress(response(b"page\r\n", wrong_by=wrong_by)) + last)


def test_a_digest_confirms_a_length_despite_unusual_line_breaks():
    digest = b"WARC-Block-Digest: sha1:%b\r\n" % hashlib.sha1(PAGE).hexdigest().encode()
    intact = record(PAGE, "resource", extra=digest)
    assert payloads_of(intact[:-2] + intact + b"\r\n" + intact) == [PAGE] * 3
    with pytest.raises(BadRow, match=r"offset 0: .*Content-Length"):
        rows_of(record(PAGE, "resource", extra=digest, wrong_by=-2))
    with pytest.raises(BadRow, match="include the next record"):
        rows_of(record(PAGE, "resource", extra=digest, wrong_by=len(intact)) + intact)


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"<html>", "offset 0: the file starts with b'<html>'"),
        (RECORDS[0][:31] + RECORDS[1], "another record starts"),
        (RECORDS[0].replace(b"Content-Length", b"Size"), "Content-Length is missing"),
        (response(b"\x01\x02", b"Content-Encoding: exi\r\n"), "'exi': .* not supported"),
        (response(b"a", extra=b"WARC-Segment-Number: 1\r\n"), "is a segment"),
        (response(b"\x01\x02", b"Content-Encoding: compress\r\n"), "'compress': .* not supported"),
        (response(b"2\r\nabc\r\n0\r\n\r\n", b"Transfer-Encoding: chunked\r\n"), "wrong size"),
        (gzip.compress(RECORDS[0] + b"WAR"), f"offset {len(RECORDS[0])} of the decompressed"),
    ],
    ids=range(8),
)
def test_errors_name_the_cause(data, message):
    with pytest.raises(BadRow, match=message):
        rows_of(data)


def test_huge_records_and_bodies_are_refused_in_bounded_memory():
    huge = bytes(24 << 20)
    archives = [
        gzip.compress(response(huge), 1),
        gzip.compress(b"WARC/1.0\r\nA: " + huge, 1),
        response(gzip.compress(huge), b"Content-Encoding: gzip\r\n"),
        response(brotli.compress(huge, quality=1), b"Content-Encoding: br\r\n"),
        response(zstd.compress(huge), b"Content-Encoding: zstd\r\n"),
    ]
    tracemalloc.start()
    try:
        for archive in archives:
            with pytest.raises(BadRow, match=r"offset 0: .* exceeds"):
                rows_of(archive, max_record_bytes=1 << 20)
        assert tracemalloc.get_traced_memory()[1] < len(huge) // 2
    finally:
        tracemalloc.stop()


def test_a_dataset_may_skip_bad_records_but_not_the_rest_of_a_file(tmp_path, monkeypatch):
    monkeypatch.setattr(warc, "BATCH_BYTES", 1)
    (tmp_path / "a.warc").write_bytes(RECORDS[0] + record(b"", kind="") + RECORDS[1])
    with pytest.raises(BadRow, match=rf"a\.warc, offset {len(RECORDS[0])}: "):
        read(tmp_path / "a.warc").count(runner="inline")
    (tmp_path / "b.wet.gz").write_bytes(b"".join(MEMBERS)[:-1])
    payloads = read(tmp_path).select("payload")
    with pytest.raises(BadRow, match=r"b\.wet\.gz, offset \d+: .* truncated"):
        payloads.collect(runner="inline", max_bad_records=5)
    result = read(tmp_path / "a.warc").collect(runner="inline", max_bad_records=1)
    assert [row["payload"] for row in result] == PAYLOADS[:2]


def test_archives_are_still_read_as_lines_and_files(tmp_path):
    (tmp_path / "a.warc.gz").write_bytes(MEMBERS[0])
    (tmp_path / "a.cdx").write_text("index\n")
    assert read(tmp_path, "text").count(runner="inline") == RECORDS[0].count(b"\n") + 1
    [row] = read(tmp_path / "a.warc.gz", "files").take(1, runner="inline")
    assert row["content"] == RECORDS[0]


def test_the_libraries_are_required_and_added_to_packages(tmp_path, monkeypatch):
    (path := tmp_path / "a.warc").write_bytes(RECORDS[0])

    def stop(_job, arguments):
        raise LookupError(*arguments["packages"])

    monkeypatch.setattr(running, "collect_arguments", stop)
    with pytest.raises(LookupError) as stopped:
        read(path, filename=True).count(runner="inline", packages=["Brotli==1.2.1"])
    assert {"warcio", "brotli"} & set(stopped.value.args) == {"warcio"}
    monkeypatch.setattr(warc, "find_spec", lambda _: None)
    with pytest.raises(BadInput, match=r"pip install '\.\[warc\]'"):
        read(path)
