"""The blocks of a table have the same rows as the whole, by the `csv` module, whatever their size.

The first bytes of an input choose the dialect and the sizes, and the rest is the table.
"""

import csv
import io
from itertools import islice

from peerdisco.dataflow.reader_kinds import Dialect
from peerdisco.dataflow.texts.csv_parts import Layout, header_of
from peerdisco.dataflow.texts.streams import LongLine
from tests.fuzz.inputs import Choices, arriving, until_error

DELIMITERS = (None, ",", ";", "\t", "^", " ", "\u00a7")
SKIPS = (0, None, 1, 2)
LIMITS = (1 << 20, 40)
ROWS = (
    ("name", "2024", "note"),
    ("a", "1", 'two\nlines, "quoted"'),
    ("\u00e9;\t", "2.5", "\r\n"),
    ("", "", '"'),
    ("last", "4", ""),
)


def seeds():
    for number, delimiter in enumerate(DELIMITERS):
        for skip, quoting, end in ((0, csv.QUOTE_MINIMAL, "\n"), (2, csv.QUOTE_ALL, "\r\n")):
            text = io.StringIO()
            text.write('a note of 12"\n' * skip)
            options = {"delimiter": delimiter or ",", "quoting": quoting, "lineterminator": end}
            csv.writer(text, **options).writerows(ROWS)
            yield bytes([number, SKIPS.index(skip), 0, 0, number]) + text.getvalue().encode()
    yield bytes([0, 1, 0, 0, 0]) + b'sep=;\na; b\n1; "x\ny"\n'
    yield bytes([0, 1, 1, 1, 0]) + b'Title\n\na\tb\n"1\t2\n3"\t4'


def check(data):
    choices = Choices(data)
    dialect = Dialect(choices.among(DELIMITERS), choices.among(SKIPS), not choices.below(2))
    limit, size, table = choices.among(LIMITS), 1 + choices.below(64), choices.rest()
    layout = Layout(table, dialect)
    layout.is_table()
    assert table.startswith(header_of(table)[0])
    blocks, error = until_error(layout.blocks(io.BytesIO(table), limit, size), LongLine)
    assert blocks == until_error(layout.blocks(arriving(table), limit, size), LongLine)[0]
    assert all(block.endswith(b"\n") for block in blocks[:-1])
    if error:
        assert len(table) > limit
        assert table.startswith(b"".join(blocks))
        return
    assert table == b"".join(blocks)
    if not layout.header_end:  # there is no row, or the first one never ends
        return
    assert layout.beginning(blocks[0]).startswith(table[: layout.header_end])
    options = {
        "delimiter": dialect.delimiter or layout._table.delimiter,
        "skipinitialspace": layout._table.spaced,
        "quoting": csv.QUOTE_MINIMAL if dialect.quoting else csv.QUOTE_NONE,
    }
    skip = dialect.skip or 0
    found = rows_of(blocks[0], skip, options)
    for block in blocks[1:]:
        found += rows_of(block, 0, options)
    assert rows_of(table, skip, options) == found, (options, blocks)


def rows_of(data, skip, options):
    lines = io.StringIO(data.decode(errors="replace"), newline="")
    return list(csv.reader(islice(lines, skip, None), **options))
