"""The kinds of columns in random datasets: their values, and the SQL that suits them.

Values are few enough to meet. Floats are multiples of 1/64, so that sums are exact in any order.
In SQL, `{0}` and `{1}` are columns of the kind; each text is mapped to the kind of its result.
"""

from datetime import date, datetime, timedelta
from decimal import Decimal
from math import inf, nan
from typing import NamedTuple

import pyarrow as pa

NAMES = [
    *("a", "b", "c", "id", "Key", "value", "two words", "select", 'say "hi"', "it's", "größe"),
    *("a.b", "1", "t0", "part 0", "count 0", "aggregate 0", "left side", "$x", "{0}", "*", "self"),
]


class Kind(NamedTuple):
    """Files may have any of the `types` that holds their values; the first holds all."""

    types: list
    values: list
    literals: list
    expressions: dict
    aggregates: dict


def _moments(zone):
    texts = "2026-03-29T00:00", "2026-03-28T23:30", "2026-10-25T01:30", "1969-12-31T23:59:59.999999"
    return [datetime.fromisoformat(text + zone) for text in texts]


_MEAN = {"floor(avg({0}) * 64 + 0.0001) / 64": "float"}
KINDS = {
    "int": Kind(
        [pa.int64(), pa.int32(), pa.int8(), pa.uint16()],
        [0, 1, 2, 3, -1, 100, 1000],
        ["1", "2.5", "-1", "1 + 1", "1e0", "'2'", "100000"],
        {"{0} % 3": "int", "{0}::bigint - {1}": "int", "{0} / 2": "float", "[{0}, {1}]": "list"},
        {"sum({0})": "int", "sum({0}) filter ({1} > 1) + count(*)": "int", "median({0})": "float"}
        | {"list({0} order by {0})[:3]": "list", **_MEAN},
    ),
    "large": Kind(
        [pa.int64()], [1, 2**53, 2**53 + 1, 2**63 - 1, -(2**63)], ["9007199254740993"], {}, {}
    ),
    "float": Kind(
        [pa.float64(), pa.float32(), pa.int32()],
        [0.0, -0.0, nan, -nan, 1.0, 2.0, 0.5, -2.25, inf],
        ["0", "0.5", "1", "'nan'::double", "-0.0", "1e10"],
        {"-({0}::double)": "float", "{0}::double + {1}": "float", "isnan({0})": "bool"},
        {"sum({0})": "float", **_MEAN},
    ),
    "decimal": Kind(
        [pa.decimal128(20, 2), pa.decimal128(9, 2), pa.decimal128(5, 1)],
        [*map(Decimal, ["0", "1", "0.5", "0.1", "-2.25", "100"])],
        ["0.1", "0.499", "1", "5e-1"],
        {"{0} + {1}": "decimal", "floor({0})::bigint": "int"},
        {"sum({0})": "decimal", **_MEAN},
    ),
    "text": Kind(
        [pa.string(), pa.large_string(), pa.dictionary(pa.int32(), pa.string())],
        ["", "a", "A", "a ", "1", "é", "😀", "it's", "null", "a\nb", "more than twelve bytes"],
        ["'a'", "''", "'é'", "'it''s'"],
        {"upper({0})": "text", "{0} || {1}": "text", "length({0})": "int"},
        {"left(string_agg({0}, '|' order by {0}), 40)": "text"},
    ),
    "bool": Kind(
        [pa.bool_()],
        [True, False],
        ["true"],
        {"not {0}": "bool", "{0}::int": "int"},
        {"bool_or({0})": "bool", "sum({0})": "int"},
    ),
    "list": Kind(
        [pa.list_(pa.int64()), pa.large_list(pa.int32())],
        [[], [1], [1, 2], [None], [2, None, 1]],
        ["[1]"],
        {"len({0})": "int", "{0}[1]": "int", "list_transform({0}, lambda q: q % 2)": "list"},
        {},
    ),
    "struct": Kind(
        [pa.struct({"x": pa.float64(), "y": pa.string()})],
        [{"x": x, "y": y} for x in (0.0, -0.0, nan, None) for y in ("a", None)],
        [],
        {"{0}['x']": "float", "({0}).y": "text"},
        {},
    ),
    "bytes": Kind([pa.binary(), pa.large_binary()], [b"", b"a", b"a\0", b"\xff"], ["'a'"], {}, {}),
    "date": Kind(
        [pa.date32()],
        [date(2026, 3, 29), date(2026, 3, 28), date(1969, 12, 31)],
        ["date '2026-03-29'", "'2026-03-28'", "timestamp '2026-03-28 12:00:00'"],
        {"year({0})": "int", "{0}::timestamp": "moment"},
        {},
    ),
    "moment": Kind(
        [pa.timestamp("us"), pa.timestamp("ms"), pa.timestamp("ns")],
        _moments(""),
        ["date '2026-03-29'", "date '2026-03-29' - interval 30 minute"],
        {"{0}::date": "date", "{0}::timestamp - timestamp '2026-03-27'": "duration"},
        {"date_trunc('year', avg({0}::timestamp))::date": "date"},
    ),
    "zoned": Kind(
        [pa.timestamp("us", "UTC"), pa.timestamp("us", "Europe/Oslo"), pa.timestamp("ms", "UTC")],
        _moments("Z"),
        ["date '2026-03-29'", "'2026-03-29 00:30:00+01'"],
        {"hour({0})": "int", "{0}::date": "date", "date_trunc('day', {0})": "zoned"},
        {},
    ),
    "duration": Kind(
        [pa.duration("us"), pa.duration("ms")],
        [timedelta(0), timedelta(hours=23), timedelta(microseconds=-1)],
        ["interval 1 day"],
        {"day({0})": "int", "{0}::varchar": "text"},
        {},
    ),
}
IN_JSON = ["int", "large", "float", "text", "bool", "list"]
JOINABLE = [{"int", "float", "decimal"}, {"int", "large"}, {"date", "moment", "zoned"}]


def expressions(kind):
    common = {"{0}": kind, "coalesce({0}, {1})": kind, "{0} is null": "bool"}
    return common | KINDS[kind].expressions


def aggregates(kind):
    counts = dict.fromkeys(["count(*)", "count({0})", "count(distinct {0})"], "int")
    return counts | {"min({0})": kind, "max({0})": kind} | KINDS[kind].aggregates
