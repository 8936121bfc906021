"""Random and awkward values of every PostgreSQL type that datasets know."""

import json
from datetime import UTC, date, timedelta
from decimal import Decimal

from hypothesis import strategies as st

AWKWARD = ["", " ", "NULL", "\\N", "\\.", "\n\\.\n", '"', "a,b", "{x}", "\r\n", "\\", "\ufeffx"]
TEXTS = st.sampled_from(AWKWARD) | st.text(st.characters(codec="utf-8", min_codepoint=1))
AWKWARD_DOCUMENTS = [
    '{"items": 1}',
    '{"items": 2.5, "coupon": null}',
    '{"price": 0.12345678901234567891}',
    "[1, 2.5, 1e400]",
    '"7"',
    '"true"',
    "null",
    "{}",
]
DOCUMENTS = st.recursive(
    st.none() | st.booleans() | st.integers() | TEXTS,
    lambda inner: st.lists(inner) | st.dictionaries(TEXTS, inner),
    max_leaves=3,
).map(json.dumps) | st.sampled_from(AWKWARD_DOCUMENTS)
VALUES = {
    "text": TEXTS,
    "bool": st.booleans(),
    "int2": st.integers(-(2**15), 2**15 - 1),
    "int4": st.integers(-(2**31), 2**31 - 1),
    "int8": st.integers(-(2**63), 2**63 - 1),
    "float4": st.floats(width=32),
    "float8": st.floats(),
    "numeric(9,2)": st.decimals(-(10**6), 10**6, places=2),
    "numeric(38,10)": st.decimals(-(10**27), 10**27, places=10),
    "numeric(50,-2)": st.integers(-(10**30), 10**30).map(lambda number: Decimal(100 * number)),
    "numeric": st.integers(0, 18).flatmap(lambda n: st.decimals(-(10**19), 10**19, places=n)),
    "date": st.dates(),
    "time": st.times(),
    "timestamp": st.datetimes(),
    "timestamptz": st.datetimes(timezones=st.just(UTC)),
    "interval": st.timedeltas(timedelta(-(10**6)), timedelta(10**6)),
    "uuid": st.uuids().map(str),
    "json": DOCUMENTS,
    "jsonb": DOCUMENTS,
    "bytea": st.binary(),
    "mood": st.sampled_from(["sad", "so, so", ""]),
    "price": st.decimals(0, 99, places=1),
    "inet": st.ip_addresses(v=4).map(str),
}
COLUMNS = VALUES | {
    f"{name}[]": st.lists(values | st.none(), max_size=3) for name, values in VALUES.items()
}
ROWS = st.lists(st.tuples(*(values | st.none() for values in COLUMNS.values())), max_size=4)
CREATE_TYPES = "create type mood as enum ('sad', 'so, so', ''); create domain price as numeric(3,1)"
DEFINITION = ", ".join(f'"{name}" {name}' for name in COLUMNS)
PLACEHOLDERS = ", ".join(f"%s::{name}" for name in COLUMNS)


def comparable(name):
    """The SQL for a column in a type that has an equality."""
    return f'"{name}"::{name.replace("jsonb", "json").replace("json", "jsonb")}'


def awkward_row(document, number):
    values = {"json": document, "jsonb": document, "float8": number, "float4": number}
    values |= {"date": date.min, "interval": timedelta(days=200_000, microseconds=1)}
    lists = {f"{name}[]": [value, None] for name, value in values.items()}
    return tuple((values | lists).get(name) for name in COLUMNS)
