"""Arrow's lines of CSV and JSON equal, byte for byte, those that Python formats value by value."""

import io
import json
import math
import warnings
from datetime import UTC, date, datetime
from decimal import Decimal
from unittest.mock import patch

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

pa = pytest.importorskip("pyarrow")

import numpy as np  # noqa: E402

from peerdisco.dataflow.errors import BadRecord  # noqa: E402
from peerdisco.dataflow.writing import texts  # noqa: E402
from peerdisco.dataflow.writing.arrow_lines import format_lines  # noqa: E402
from peerdisco.dataflow.writing.exact_csv import ExactCsv  # noqa: E402
from peerdisco.dataflow.writing.formulas import Formulas  # noqa: E402
from tests.differential.examples import MINUTES  # noqa: E402

pytestmark = pytest.mark.ci

PIECES = [*'a1,;|"\\ \t\r\n\0\x1f\x7f\x85\xa0=+-@.é\u2028\U0001f600', "NA", "\u0130nf", "inf"]
PIECES += ["true", "fal\u017fe", "2026-01-02", "1 May 2026", "\u0131nf\u0131n\u0131ty", "e5"]
STRINGS = st.lists(st.sampled_from(PIECES), max_size=3).map("".join) | st.text(max_size=4)
FLOATS = st.floats() | st.floats(-1e11, 1e11) | st.sampled_from([1e-4, 1e10, 1e15, 1e16, -0.0])
SECONDS = st.integers(-(10**11), 3 * 10**11) | st.integers(0, 2 * 10**9)
NEAR_SECONDS = st.integers(-(10**9), 2 * 10**9)


def decimals(scale):
    digits = st.integers(-(10**30), 10**30) | st.integers(-200, 200)
    return pa.decimal128(38, scale), digits.map(lambda number: Decimal(f"{number}e{-scale}"))


LEAVES = st.sampled_from(
    [
        *[(pa.string(), STRINGS)] * 4,
        (pa.large_string(), STRINGS),
        (pa.dictionary(pa.int32(), pa.string()), STRINGS),
        (pa.binary(), st.binary(max_size=3)),
        (pa.null(), st.none()),
        (pa.bool_(), st.booleans()),
        (pa.int8(), st.integers(-128, 127)),
        (pa.uint64(), st.integers(0, 2**64 - 1)),
        (pa.float64(), FLOATS),
        (pa.float32(), st.floats(width=32)),
        *map(decimals, (0, 2, 6, 9)),
        (pa.date32(), st.integers(-750_000, 3_000_000)),
        (pa.timestamp("s"), SECONDS),
        (pa.timestamp("ms", "UTC"), SECONDS.map(lambda second: second * 999)),
        (pa.timestamp("us", "Etc/UTC"), SECONDS.map(lambda second: second * 999_999)),
        (pa.timestamp("us", "Europe/Oslo"), NEAR_SECONDS.map(lambda second: second * 10**6)),
        (pa.timestamp("ns"), NEAR_SECONDS.map(lambda second: second * 10**9)),
        (pa.timestamp("ns", "UTC"), NEAR_SECONDS.map(lambda second: second * 1000)),
        (pa.timestamp("ns"), NEAR_SECONDS),
    ]
)


def nest(inner):
    def as_list(pair):
        return pa.list_(pair[0]), st.lists(st.none() | pair[1], max_size=3)

    def as_vector(pair):
        return pa.list_(pair[0], 2), st.lists(pair[1], min_size=2, max_size=2)

    def as_struct(members):
        kind = pa.struct({name: kind for name, (kind, _) in members.items()})
        values = {name: st.none() | values for name, (_, values) in members.items()}
        return kind, st.fixed_dictionaries(values)

    structs = st.dictionaries(st.sampled_from(["a", 'é"']), inner, min_size=1)
    return inner.map(as_list) | inner.map(as_vector) | structs.map(as_struct)


@st.composite
def tables(draw):
    count = draw(st.integers(2, 7))
    kinds = draw(
        st.lists(LEAVES | st.recursive(LEAVES, nest, max_leaves=3), min_size=1, max_size=3)
    )
    columns = [
        pa.array(draw(st.lists(values | st.none(), min_size=count, max_size=count)), kind)
        for kind, values in kinds
    ]
    names = [draw(st.sampled_from(["a", "b", 'c "d"'])) for _ in columns]
    return pa.table(columns, names).slice(draw(st.integers(0, 1)))


def write(table, form, *, rows_min, is_known=None, as_text=False):
    """Return the bytes, the number of formulas and the warnings, or else the error."""
    file = io.BytesIO()
    formulas = Formulas(as_text=as_text)
    writer = texts.TextWriter(form, lambda: file, formulas)
    writer.exact = None if is_known is None else ExactCsv(is_known)
    limits = patch.multiple(texts, ARROW_ROWS_MIN=rows_min, ARROW_ROWS_MAX=max(4, len(table) // 2))
    with limits, warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        try:
            writer.add_table(table)
        except BadRecord:
            return BadRecord
        writer.finish()
    return file.getvalue(), formulas._count, {str(warning.message) for warning in caught}


FORMS = {
    "job": ("csv", {}),
    "spreadsheet": ("csv", {"as_text": True}),
    "plain": ("csv", {"is_known": False}),
    "exact": ("csv", {"is_known": True}),
    "lines": ("jsonl", {}),
    "array": ("json", {}),
}


@settings(max_examples=3000 if MINUTES else 150, deadline=None)
@given(tables())
def test_arrow_writes_what_python_writes(table):
    for form, options in FORMS.values():
        expected = write(table, form, rows_min=math.inf, **options)
        assert write(table, form, rows_min=1, **options) == expected, (form, options)


@pytest.mark.parametrize("form", ["csv", "jsonl"])
def test_floats_of_every_size_keep_their_shortest_digits(form):
    random = np.random.default_rng(1)
    floats = random.standard_normal(20_000) * 10.0 ** random.integers(-6, 18, 20_000)
    table = pa.table({"long": floats, "short": floats.round(2), "single": floats.astype("f4")})
    assert write(table, form, rows_min=1) == write(table, form, rows_min=math.inf)


@pytest.mark.quick
def test_ordinary_values_need_no_python():
    row = {"n": 1, "x": 2.0, "ok": True, "text": 'a "b",\nc', "code": "007", "none": None}
    row |= {"price": Decimal("1.50"), "day": date(2026, 1, 2)}
    row["at"] = datetime(2026, 1, 2, 3, 4, tzinfo=UTC)
    lines = format_lines(pa.Table.from_pylist([row]), "csv", quotes_lookalikes=True)
    expected = '1,2.0,True,"a ""b"",\nc","007",,1.50,2026-01-02,2026-01-02 03:04:00+00:00\n'
    assert lines.to_pylist() == [expected]
    row["items"] = [{"tags": ["é", None]}, None]
    lines = format_lines(pa.Table.from_pylist([row]), "jsonl", quotes_lookalikes=False)
    assert lines.to_pylist() == [json.dumps(row, ensure_ascii=False, default=str) + "\n"]
