"""The byte ranges of a text file together give the rows of the whole file, or an error."""

import codecs
import csv
import gzip
import io
import json
import random
from functools import partial

import pytest

from peerdisco import csv_reader
from peerdisco.dataflow.errors import BadRow
from peerdisco.dataflow.reader_kinds import Dialect
from peerdisco.dataflow.texts import byte_ranges
from peerdisco.dataflow.texts.byte_ranges import can_split, open_range, without_range
from peerdisco.functions import json_reader
from peerdisco_common.range_file import reading_at

pytestmark = pytest.mark.ci

PIECES = ("a", "é", "12", " ", '"', ",", ";", "\n", "\r\n", "\r", "PAR1", "\ufeff", "x" * 90)


@pytest.fixture(autouse=True)
def _short_beginning(monkeypatch):
    monkeypatch.setattr(byte_ranges, "START_BYTES_MAX", 400)


def list_ranges(data, count, rows=None):
    read_at = reading_at(io.BytesIO(data))
    return [open_range(read_at, len(data), "f", (number, count), rows) for number in range(count)]


def read_ranges(reader, data, count, rows=None):
    ranges = list_ranges(data, count, rows)
    return [row for file, name in ranges for row in reader(file, 0, name)]


def read_blocks(file, _size, name, **options):
    """Read with the parser of datasets, which leaves most blocks to Arrow."""
    from peerdisco.dataflow.texts.csv_rows import opened_table
    from peerdisco.dataset.sources.csv.texts import BlockParser, build_header

    parser, fields = opened_table(BlockParser, file, name, **options)
    for block in parser.blocks(build_header(fields), fields) if fields else ():
        if block.bad:
            raise BadRow(block.bad[0].problem)
        yield from block.texts.to_pylist()


def make_table(seed):
    """Return a CSV file, the options for reading it, and its rows."""
    choose = random.Random(seed)
    pieces = choose.sample(PIECES, choose.randint(1, len(PIECES)))
    delimiter, end = choose.choice(",;\t|^"), choose.choice(["\n", "\r\n", "\r"])
    rows = [
        [str(number), *("".join(choose.choices(pieces, k=choose.randrange(5))) for _ in "bc")]
        for number in range(choose.randrange(200))
    ]
    has_header = choose.random() < 0.8 or not rows
    preamble = choose.choice([[], ['a "title', ""], ["notes, with; delimiters"]])
    text = "".join(line + end for line in preamble)
    text += choose.choice(["", f"sep={delimiter}{end}", end])
    quoting = choose.choice([csv.QUOTE_MINIMAL, csv.QUOTE_ALL])
    for row in [list("abc")] * has_header + rows:
        line = io.StringIO()
        csv.writer(line, delimiter=delimiter, quoting=quoting).writerow(row)
        text += line.getvalue().removesuffix("\r\n") + end * choose.choice([1, 1, 1, 2])
    data = choose.choice([b"", codecs.BOM_UTF8]) + text.encode()
    options = {"delimiter": delimiter, "skip": len(preamble), "header": has_header or list("abc")}
    expected = [dict(zip("abc", row, strict=True)) for row in rows]
    return data.rstrip(b"\r\n") if choose.random() < 0.5 else data, options, expected


@pytest.mark.parametrize("reader", [csv_reader, read_blocks])
@pytest.mark.parametrize("search_bytes", [3, 1000])
def test_csv_ranges_give_the_rows_of_the_file_or_an_error(reader, search_bytes, monkeypatch):
    pytest.importorskip("duckdb")
    monkeypatch.setattr(byte_ranges, "SEARCH_BYTES", search_bytes)
    outcomes = []
    for seed in range(60):
        data, options, expected = make_table(seed)
        dialect = Dialect(options["delimiter"], options["skip"])
        if not can_split(data, "f", None, dialect):
            continue
        read = partial(reader, **options, quoting=True)
        whole = list(read(io.BytesIO(data), 0, "f"))
        assert [{name: text or "" for name, text in row.items()} for row in whole] == expected
        try:
            assert read_ranges(read, data, 2 + seed * 3, dialect) == whole, seed
            outcomes.append("equal")
        except BadRow:
            outcomes.append("error")
    # A short search sees no quotes, so its cuts are often wrong.
    errors = outcomes.count("error")
    assert (10 < errors < len(outcomes)) if search_bytes == 3 else (errors < 6 < len(outcomes))


@pytest.mark.parametrize("seed", range(20))
def test_json_ranges_give_the_rows_of_the_file(seed, monkeypatch):
    choose = random.Random(seed)
    monkeypatch.setattr(byte_ranges, "SEARCH_BYTES", choose.choice([7, 1000]))
    rows = [{"n": n, "s": "".join(choose.choices(PIECES, k=n % 9))} for n in range(seed * 5)]
    ends = ["\n", "\r\n", "\n\n", "\n \n"]
    text = "".join(json.dumps(row, ensure_ascii=False) + choose.choice(ends) for row in rows)
    data = choose.choice([b"", codecs.BOM_UTF8]) + choose.choice([text, text.rstrip()]).encode()
    for count in (1, 2, 7, 300):
        assert read_ranges(json_reader, data, count) == rows


def test_no_range_begins_like_another_format():
    lines = [b"plain\n", codecs.BOM_UTF8 + b"a\n", b"\xff\xfeb\n", gzip.compress(b"")[:4] + b"\n"]
    data = b"".join(line + b"." * 600 + b"\n" for line in lines * 3)
    parts = [file.read() for file, _ in list_ranges(data, len(data))]
    assert b"".join(parts) == data
    assert {part[:1] for part in parts} == {b"", b"p", b"."}


def test_an_error_names_the_first_byte_and_the_line_after_it():
    data = b'{"a": 1}\n' * 10 + b"oops\n"
    with pytest.raises(BadRow, match=r"^bytes 55 to 95 of f, line 5: not valid JSON"):
        read_ranges(json_reader, data, 2)
    assert data[55 - 1 :].splitlines()[5 - 1] == b"oops"
    assert without_range("bytes 55 to 95 of f") == "f"


@pytest.mark.parametrize(
    ("start", "encoding", "is_split"),
    [
        (b"a,b\n1,2\n", None, True),
        (b"a,b\n1,2\n", "cp1252", True),
        (codecs.BOM_UTF8 + b"a,b\n", "UTF8", True),
        (codecs.BOM_UTF8 + b"a,b\n", "latin-1", False),
        ("a,b\n".encode("utf-16"), None, False),
        ("a,b\n".encode("utf-16-le"), "utf-16-le", False),
        (b"a,b\n", "iso2022_jp", False),
        (gzip.compress(b"a,b\n", mtime=0) + b"\n", None, False),
        (b"a,b\r1,2\r", None, False),
        (b"\n" * 500 + b"a,b\n", None, False),
    ],
)
def test_only_plain_files_with_an_early_header_are_split(start, encoding, is_split):
    assert can_split(start, "f", encoding, Dialect(",", 0)) is is_split
