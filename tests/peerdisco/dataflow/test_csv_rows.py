"""Tables as people save them: whole rows, the right columns, or an error that says what to do."""

import csv
import gzip
import io
import random
from functools import partial
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peerdisco.dataflow.errors import BadRow, UnreadableKind
from peerdisco.dataflow.reader_kinds import Dialect
from peerdisco.dataflow.texts.csv_parts import Layout, header_of
from peerdisco.dataflow.texts.csv_rows import csv_reader
from peerdisco.dataflow.texts.lines import LinesFile, LinesWriter
from peerdisco.dataflow.texts.streams import LongLine

pytestmark = pytest.mark.quick

CITIES = [{"id": "1", "city": "Rome"}, {"id": "2", "city": "Oslo, Norway\nin the north"}]


def blocks_of_rows(file, limit, size):
    return Layout(file.getvalue()[:1000], Dialect()).blocks(file, limit, size)


def rows(data, **options):
    return list(csv_reader(io.BytesIO(data), len(data), "cities.csv", None, **options))


@pytest.mark.parametrize(
    "text",
    [
        'id,city\n1,Rome\n2,"Oslo, Norway\nin the north"\n',
        'id,city\r\n1,Rome\r\n2,"Oslo, Norway\nin the north"',
        'id;city\n1;Rome\n2;"Oslo, Norway\nin the north"\n',
        'id|city\n1|Rome\n2|"Oslo, Norway\nin the north"\n',
        '\ufeffid,city\n1,Rome\n2,"Oslo, Norway\nin the north"\n',
        'sep=;\nid;city\n1;Rome\n2;"Oslo, Norway\nin the north"\n',
        '"id","city"\n"1","Rome"\n"2","Oslo, Norway\nin the north"\n',
        'id, city\n1, Rome\n2, "Oslo, Norway\nin the north"\n',
        '\nid,city\n\n1,Rome\n,,,\n  \n2,"Oslo, Norway\nin the north"\n\n\n',
        'id,city\r1,Rome\r2,"Oslo, Norway\nin the north"\r',
        'id,city,,\n1,Rome,,\n2,"Oslo, Norway\nin the north",,\n,,,\n',
    ],
)
def test_a_table_reads_alike_however_it_was_saved(text):
    assert CITIES == rows(text.encode())


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-32"])
def test_a_byte_order_mark_determines_the_encoding(encoding):
    assert [{"name": "Müller"}] == rows("name\nMüller\n".encode(encoding))


def test_the_encoding_option_is_used():
    assert [{"name": "Müller"}] == rows("name\nMüller\n".encode("latin-1"), encoding="latin-1")


def test_a_compressed_table_is_read_too():
    assert CITIES[:1] == rows(gzip.compress(b"id,city\n1,Rome\n"))
    with pytest.raises(UnreadableKind, match=r"cities.csv: it is a RAR archive"):
        rows(b"Rar!\x1a\x07\x01\x00")


def test_header_skip_and_delimiter_options_are_used():
    table = b"1,Rome\n2,Oslo\n"
    assert [["1", "Rome"], ["2", "Oslo"]] == rows(table, header=False)
    assert [{"n": "1", "c": "Rome"}, {"n": "2", "c": "Oslo"}] == rows(table, header=["n", "c"])
    assert CITIES[:1] == rows(b"My cities\n\nid,city\n1,Rome\n", skip=2)
    assert [{"a,b": "1", "c": "2"}] == rows(b"a,b;c\n1;2\n", delimiter=";")


@pytest.mark.parametrize(
    ("table", "words"),
    [
        ("a,b;c\n1,2;3\n", r"line 1: .*',' or ';'.* delimiter=';'"),
        ("My cities\n\nid,city\n1,Rome\n", r"line 1: this row has one field.* skip=2"),
        ("Report\nid;city\n1;Rome\n", r"line 1: .* header is line 2, pass skip=1;"),
        ("name\nMeier, Hans\n", r"line 1: .* only one column.* delimiter=';'"),
        (
            "My cities,,\nid,city,country\n",
            r"line 2: the row has 3 fields, but there are 1 columns.* `skip`",
        ),
        (
            "id,city\n1,Rome\n\n2,Oslo,Norway\n",
            "line 4: the row has 3 fields, but there are 2 columns",
        ),
        ("id,city\n1,Rome\n2\n", "line 3: the row has 1 fields, but there are 2 columns"),
        ("id,id\n1,2\n", r"two columns are named 'id'.* header="),
        ('id,city\n1,Rome\n2,"Oslo\n3,Paris\n', "line 3: a quote .* never closed"),
        ('id,city\n1,"Rome" Italy\n', "line 2: unexpected text after a closing quote"),
    ],
)
def test_an_ambiguous_table_raises_an_error_with_advice(table, words):
    with pytest.raises(BadRow, match=f"^cities.csv, {words}" if "line" in words[:6] else words):
        rows(table.encode())


def test_empty_lines_above_the_header_are_ignored():
    assert rows(b"\n") == []
    assert [{"n": "1", "c": "2"}] == rows(b"\n" * 50 + b"n;c\n1;2\n")


def test_an_undecodable_byte_is_escaped_with_a_warning():
    with pytest.warns(UserWarning, match=r"cities.csv: line 2 is not valid UTF-8"):
        assert [{"name": "M\\xfcller"}] == rows(b"name\nM\xfcller\n")


FIELDS = st.text(alphabet='ab,;"\n\r é', max_size=6)


@given(
    table=st.lists(st.lists(FIELDS, min_size=2, max_size=3), max_size=30),
    size=st.integers(1, 60),
)
def test_blocks_of_rows_are_whole_rows(table, size):
    file = io.StringIO(newline="")
    csv.writer(file).writerows(table)
    text = file.getvalue().encode()
    blocks = list(Layout(text, Dialect(",", 0)).blocks(io.BytesIO(text), 1 << 20, size))
    assert text == b"".join(blocks)
    found = [row for block in blocks for row in csv.reader(io.StringIO(block.decode(), newline=""))]
    assert table == found


def test_rows_with_cr_line_ends_are_not_split_inside_quotes():
    text = b'id,text\r1,"a\nb"\r"2","c\nd"\r'
    assert [text] == list(blocks_of_rows(io.BytesIO(text), 1 << 20, 8))
    assert [{"id": "1", "text": "a\nb"}, {"id": "2", "text": "c\nd"}] == rows(text)


def test_skipped_lines_are_not_cut_off_from_a_header_that_never_ends():
    text = b'a note\rid,"text\n1,a\n'
    assert [text] == list(Layout(text, Dialect(",", 1)).blocks(io.BytesIO(text), 1 << 20, 1))


def test_a_quote_that_opens_no_field_is_text():
    text = b'id,size\n1,5" pipe\n' + b"2,x\n" * 100
    blocks = list(blocks_of_rows(io.BytesIO(text), 1 << 20, 20))
    assert text == b"".join(blocks)
    assert len(blocks) > 10
    assert {"id": "1", "size": '5" pipe'} == rows(text)[0]


def test_a_row_that_never_ends_is_refused_at_the_limit():
    text = b'id,text\n1,"' + b"a line\n" * 100_000
    with pytest.raises(LongLine) as error:
        list(blocks_of_rows(io.BytesIO(text), 10_000, 1000))
    assert 8 == error.value.offset


def test_every_chunk_of_a_table_has_its_header():
    rng = random.Random(1)
    table = [[str(number), "x\ny" * rng.randrange(9)] for number in range(500)]
    file = io.StringIO(newline="")
    csv.writer(file, delimiter=";").writerows([["sep=;"], ["id", "text"], *table])
    text = file.getvalue().replace('"sep=;"', "sep=;").encode()
    blocks = list(blocks_of_rows(io.BytesIO(text), 1 << 20, 1000))
    found: list[Any] = []
    for number, block in enumerate(blocks):
        chunk = io.BytesIO()
        writer = LinesWriter(chunk, Layout(text, Dialect()).beginning(blocks[0]) if number else b"")
        writer.write(block)
        writer.close()
        chunk.seek(0)
        text_of_chunk = io.BufferedReader(LinesFile(chunk))
        assert block == text_of_chunk.read()
        text_of_chunk.seek(0)
        parsed = list(csv_reader(text_of_chunk))  # as a task gets it
        assert parsed == list(csv_reader(io.BytesIO(chunk.getvalue())))  # as a client does
        found += parsed
    assert [{"id": number, "text": text} for number, text in table] == found
    assert len(blocks) > 5


def test_reader_options_can_be_bound_with_partial():
    reader = partial(csv_reader, header=False)
    assert [["a"]] == list(reader(io.BytesIO(b"a\n"), 2, "a.csv", None))


@pytest.mark.parametrize(
    ("header", "rows"),
    [
        ("name,n\n", "ada,42\nben,7\n"),
        ("name,city\n", "ada,Rome\n"),
        ("sep=;\n\nname;n\n", "ada;42\n"),
        ("name,n\n", 'ada,42\n"be'),
        ("name\n", "ada\n"),
        ("name,n\n", ""),
        ("country,2024,2025\n", "no,5,6\nse,10,11\n"),
        ("id,1,2\n", "7,5,6\n8,10,11\n"),
        ("Sales, by name\n\nname;n\n", "ada;4\nben;7\n"),
        ("Report 2026;;\nid;city;n\n", "1;Rome;4\n2;Oslo;7\n"),
        ("Report 2026;;\n;;\nid;city;n\n", ""),
        ("Report;;\nExported;today;\nid;city;n\n", "1;Rome;4\n2;Oslo;7\n"),
        ("Report,,\nname,city,note\n", "ada,Rome,\nben,Oslo,\n"),
        ("Report,\nname,city\n", "ada,Rome\nben,Oslo\n"),
        ("name,city,\n", "ada,Rome,x\nben,Oslo,y\n"),
        ("name,\n", "ada,4\nben,7\n"),
        ("name^n\n", "ada^4\nben^7\n"),
        ("", "ada,1990\nben,1985\n"),
        ("", "ada,42\nben,7\n"),
        ("", "1,2\n3,4\n"),
        ("", ""),
    ],
)
def test_a_header_is_detected_from_the_rows_below_it(header, rows):
    assert header.encode() == header_of((header + rows).encode())[0]


def test_a_quoted_field_keeps_its_carriage_return():
    assert rows(b'id,text\r\n1,"a\r\nb"\r\n') == [{"id": "1", "text": "a\r\nb"}]
