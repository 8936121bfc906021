"""A CSV file is split only between the rows that Python's `csv` module finds."""

import csv
import io
from itertools import product

import pytest

from peerdisco.dataflow.reader_kinds import Dialect
from peerdisco.dataflow.texts.csv_parts import Layout


@pytest.mark.ci("comma")
@pytest.mark.parametrize(
    "separator", [",", ", ", " ", "\u00a7"], ids=["comma", "spaced", "space", "two-bytes"]
)
def test_no_arrangement_of_quotes_splits_a_row(separator):
    delimiter = separator[0]
    header = f"a{separator}b\n"
    layout = Layout(header.encode(), Dialect(delimiter, skip=0))

    def parse(data):
        text = io.StringIO(data.decode(), newline="")
        return list(csv.reader(text, delimiter=delimiter, skipinitialspace=len(separator) > 1))

    for characters in product(f'x" \n\r{delimiter}', repeat=5):
        table = f'{header}{"".join(characters)}\ny"\nz\n'.encode()
        for size in (1, 4):
            blocks = layout.blocks(io.BytesIO(table), 100, size)
            assert [row for block in blocks for row in parse(block)] == parse(table), table
