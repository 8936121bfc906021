"""CSV and TSV, judged by what Python's `csv` reads in the whole text when it knows the dialect."""

import csv
import io
import math
from collections import Counter
from functools import partial
from typing import NamedTuple

import pytest
from hypothesis import example
from hypothesis import strategies as st

from peerdisco import csv_reader
from tests.differential.entrances import UNSPLIT, entrances, split_sizes
from tests.differential.examples import differential
from tests.differential.functions import dict_rows, itself
from tests.differential.texts import encodings, stored, words

DETECTED = ",;\t|"
ENDINGS = [".csv", ".csv", ".tsv", ".CSV", ".txt", ""]
NAMES = ["id", "name", "2024", "2025", "1.5", "größe", "a,b", "x;y", 'the "z"', "two\nlines"]
NOTES = ["Report\n", "\n", "a, b; c\n", '"open\n', '5" disks\n', "long " * 1000 + "\n"]

numbers = st.integers(0, 3000).map(str)
fields = words(["a", "é", "7", " ", "\ufeff", *DETECTED, "^", '"', "\n", "\r\n", "\r"])


class Table(NamedTuple):
    """Files, and how they are read.

    Attributes:
        options: Of `csv_reader`.
        rows: What `csv` reads; None if it finds an error.
        encoding: What the job is told.
        is_doubtful: Whether quotes join lines of a TSV. Many writers of TSV do not quote.
        chunk_bytes_min: `chunk` is told no options. With smaller chunks than this, or with any if
            the text does not show its dialect, it may cut wrongly, and the job then says so.
    """

    files: list
    options: dict
    rows: list | None
    encoding: str | None = None
    is_doubtful: bool = False
    chunk_bytes_min: float = 0


def parsed(text, **dialect):
    return csv.reader(io.StringIO(text, newline=""), **dialect)


def rows_of(text, header, **dialect):
    """The rows that are not blank, as dictionaries unless `header` is False."""
    rows = [row for row in parsed(text, strict=True, **dialect) if "".join(row).strip()]
    if header is False or not rows:
        return rows
    names = rows.pop(0) if header is True else header
    return [dict(zip(names, row, strict=True)) for row in rows]


def is_doubtful(text, delimiter):
    found = "".join(field for row in parsed(text, delimiter=delimiter) for field in row)
    return delimiter == "\t" and ("\n" in found or "\r" in found)


def written(rows, **dialect):
    """The text of each row, without its end."""
    lines = []
    for row in rows:
        line = io.StringIO()
        csv.writer(line, **dialect).writerow(row)
        lines.append(line.getvalue().removesuffix("\r\n"))
    return lines


@st.composite
def cells(draw):
    """The names of columns, and rows."""
    names = draw(st.lists(st.sampled_from(NAMES), min_size=1, max_size=3, unique=True))
    columns = [draw(st.sampled_from([fields, numbers])) for _ in names]
    return [names, *draw(st.lists(st.tuples(*columns), max_size=8))]


@st.composite
def tables(draw):
    """Valid tables in any dialect."""
    names, *rows = draw(cells())
    header = draw(st.sampled_from([True, True, False, names]))
    delimiter = draw(st.sampled_from(DETECTED + "^"))
    quoting = draw(st.sampled_from([csv.QUOTE_MINIMAL, csv.QUOTE_ALL]))
    lines = written([names, *rows], delimiter=delimiter, quoting=quoting)
    end = draw(st.sampled_from(["\n", "\r\n", "\r"]))
    text = end.join(lines) + draw(st.sampled_from([end, "", end * 2]))
    notes = draw(st.just([]) | st.lists(st.sampled_from(NOTES), max_size=3))
    options = {"header": header, "skip": len(notes)}
    is_evident = set(lines[0]) & set(DETECTED) == {delimiter} and len(names) > 1
    if not is_evident or draw(st.booleans()):
        options["delimiter"] = delimiter
    above = "".join(notes)
    least = len((above + lines[0] + end).encode()) if notes else 0
    if not is_evident or '"' in above or least > 1000:
        least = math.inf
    encoding = draw(encodings)
    files = draw(stored([encoding.encode(above + text)], ENDINGS))
    text = encoding.decode(encoding.encode(text))
    rows = rows_of(text, header, delimiter=delimiter)
    return Table(files, options, rows, encoding.told, is_doubtful(text, delimiter), least)


@st.composite
def scribbles(draw):
    """Texts with quotes anywhere, as people and careless programs write them."""
    delimiter = draw(st.sampled_from(",\t;^"))
    pieces = ["a", "a", delimiter, delimiter, '"', '"', '""', "\n", "\n", "\r\n", " ", ",", "|"]
    text = f"a{delimiter}b\n" + "".join(draw(st.lists(words(pieces, 6), min_size=1, max_size=5)))
    quoting = draw(st.sampled_from([None, None, True, False]))
    style = csv.QUOTE_NONE if quoting is False else csv.QUOTE_MINIMAL
    try:
        rows = rows_of(text, header=False, delimiter=delimiter, quoting=style)
    except csv.Error:
        rows = None
    options = {"header": False, "delimiter": delimiter, "quoting": quoting}
    doubtful = quoting is None and is_doubtful(text, delimiter)
    files = draw(stored([text.encode()], ENDINGS))
    return Table(files, options, rows, None, doubtful, math.inf if delimiter == "^" else 0)


def read(site, table, entrance, size, **more):
    reader = partial(csv_reader, **table.options)
    arguments = {"map": itself, "map_reader": reader, "encoding": table.encoding}
    return site.run(entrance, table.files, split_bytes=size, **arguments, **more)


def check(site, table, entrance, size):
    outcome = read(site, table, entrance, size, chunk={"reader": "csv"})
    if entrance == "chunked" and size < table.chunk_bytes_min and "ddfs push" in outcome.refusal:
        outcome = read(site, table, "pushed", size)
    if table.rows is None:
        assert "quote" in outcome.refusal
        return
    if table.is_doubtful and "quoting=True" in outcome.refusal:
        quoted = table._replace(options=table.options | {"quoting": True}, is_doubtful=False)
        check(site, quoted, entrance, size)
        return
    assert ("", []) == (outcome.refusal, outcome.warnings)
    assert counted(table.rows) == counted(row for row, _ in outcome.records)


def counted(rows):
    return Counter(map(repr, rows))


def pinned(text, **options):
    rows = rows_of(text, options.get("header", True), delimiter=",")
    return Table([("a.csv", text.encode())], options, rows)


@differential(20, table=tables(), entrance=entrances, size=split_sizes)
@example(table=pinned('"two\nlines",b\n1,2\n'), entrance="inline", size=1)
@example(table=pinned("a,b\n\ufeff1,2\n"), entrance="inline", size=1)
def test_rows_are_those_of_the_whole_table(site, table, entrance, size):
    check(site, table, entrance, size)


@differential(10, table=scribbles(), entrance=entrances, size=split_sizes)
def test_stray_quotes_mean_what_they_mean_to_csv(site, table, entrance, size):
    check(site, table, entrance, size)


@differential(4, entrance=entrances, size=split_sizes, pair=st.permutations(DETECTED))
def test_two_possible_delimiters_are_refused_everywhere(site, entrance, size, pair):
    text = "a{0}b{1}c\n1{0}2{1}3\n".format(*pair)
    table = Table([("a.csv", text.encode())], {}, None)
    assert "the delimiter may be" in read(site, table, entrance, size).refusal


@differential(8, table=tables(), size=split_sizes, form=st.sampled_from(["zstd", "plain", "disco"]))
@example(table=pinned("a,b\n1, 2\n", header=False), size=1, form="zstd")
@example(table=pinned("a,b\n1,2\n"), size=UNSPLIT, form="disco")
@example(table=pinned('a,b\n"1\n2",3\n', header=["a", "b"]), size=1, form="zstd")
def test_a_table_that_was_chunked_as_lines_is_never_wrong_in_silence(site, table, size, form):
    outcome = read(site, table, "chunked", size, chunk={"reader": "lines", "format": form})
    if outcome.refusal or any("ddfs chunk" in warning for warning in outcome.warnings):
        assert size < UNSPLIT
        assert not outcome.refusal or "ddfs" in outcome.refusal
    else:
        assert counted(table.rows) == counted(row for row, _ in outcome.records)


@pytest.mark.ci
def test_a_chunk_that_starts_mid_row_raises_an_error_about_line_splitting():
    part = csv_reader(io.BytesIO(b'2",3,4\n'), url="lines 3 to 3 of a.csv", header=["a", "b"])
    with pytest.raises(ValueError, match="split as plain lines"):
        list(part)


@differential(8, rows=cells(), size=split_sizes)
def test_own_readers_get_the_header_with_each_chunk(site, rows, size):
    """Only numbers above numbers may be taken for data, and then with a warning."""
    text = "\n".join(written(rows)) + "\n"
    files = [("a.csv", text.encode())]
    outcome = site.run("chunked", files, split_bytes=size, map=itself, map_reader=dict_rows)
    assert "" == outcome.refusal
    if any("taken for data" in warning for warning in outcome.warnings):
        assert {"2024", "2025", "1.5"} & set(rows[0])
        return
    expected = csv.DictReader(io.StringIO(text, newline=""))
    assert counted(expected) == counted(row for row, _ in outcome.records)
