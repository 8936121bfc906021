"""Every type through every step, batch format and output, and irregular JSON there and back.

The judges are the values that went in, as pyarrow and Python's `json` show them.
"""

import json
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from math import inf, nan
from random import Random

import pytest
from hypothesis import strategies as st

from tests.differential.examples import MINUTES, differential

pytest.importorskip("duckdb")
pytest.importorskip("polars")
pd = pytest.importorskip("pandas")
pa = pytest.importorskip("pyarrow")

from peerdisco import BadQuery, from_items, read  # noqa: E402 - needs these

pytestmark = pytest.mark.filterwarnings("ignore:.*as formulas")

HERE = {"runner": "inline", "partitions": 2}
OSLO = pa.timestamp("us", "Europe/Oslo")
FAR = datetime.fromisoformat("9999-12-31 23:59:59.999999")
SIMPLE = {
    "bool": pa.array([True, False]),
    "int8": pa.array([-128, 127], "int8"),
    "int64": pa.array([-(2**63), 2**53 + 1, 0]),
    "uint64": pa.array([2**64 - 1, 0], "uint64"),
    "float32": pa.array([0.1, nan, 3e38], "float32"),
    "float64": pa.array([1.25, nan, -inf, 5e-324, 1e300]),
    "decimal": pa.array([Decimal("-1234567.89"), Decimal("0.10")], pa.decimal128(9, 2)),
    "long decimal": pa.array([Decimal("12345678." + "9" * 30)], pa.decimal128(38, 30)),
    "wide decimal": pa.array([Decimal("9" * 38 + ".5"), Decimal(-1)], pa.decimal256(76, 38)),
    "text": pa.array(["", "NA", "007", ' a,"b"\n', "😀", "null"]),
    "bytes": pa.array([b"", b"\xff\0"]),
    "date": pa.array([date(1, 1, 1), FAR.date()]),
    "time": pa.array([time(0), time(23, 59, 59, 999999)]),
    "moment": pa.array([FAR, FAR.replace(year=1)]),
    "nanoseconds": pa.array([1, -1, 2**62], pa.timestamp("ns")),
    "zoned": pa.array([datetime(2026, 10, 25, hour, 30, tzinfo=UTC) for hour in (0, 1)], OSLO),
    "duration": pa.array([timedelta(-1, 5, 1), timedelta(hours=49)]),
    "fine duration": pa.array([1, -86_400_000_000_001], pa.duration("ns")),
    "period": pa.array(pd.period_range("2026-01", periods=2, freq="M").array),
}
NESTINGS = ("alone", "list", "pair", "struct", "odd struct", "map")
seeds = st.integers(0, 1 << 32 if MINUTES else 37)


def column_of(name, nesting, random):
    """Twelve values with nulls among them, at each depth."""
    values = SIMPLE[name]

    def drawn(count):
        return values.take(pa.array(random.choices([None, *range(len(values))], k=count), "int8"))

    mask = pa.array([number % 5 == 4 for number in range(12)])
    offsets = [0, 0, 1, 3, 6, 6, 7, 8, 9, 10, 10, 12, 14]
    match nesting:
        case "list":
            return pa.ListArray.from_arrays(offsets, drawn(14), mask=mask)
        case "pair":
            return pa.FixedSizeListArray.from_arrays(drawn(24), 2)
        case "struct" | "odd struct":
            names = ["a", "b c"] if nesting == "struct" else ["", "t", "T"]
            return pa.StructArray.from_arrays([drawn(12) for _ in names], names, mask=mask)
        case "map":
            keys = pa.array(list("abcdefghijklmn"))
            return pa.MapArray.from_arrays(offsets, keys, drawn(14), mask=mask)
    return pa.concat_arrays([values, drawn(12 - len(values))])


def in_format(form, rows=5):
    return lambda d: d.map_batches(lambda batch: batch, format=form, rows=rows)


def reversed_batch(batch):
    return {k: v[::-1] for k, v in batch.items()} if isinstance(batch, dict) else batch[::-1]


STEPS = {
    "filter": lambda d: d.filter("id >= 0 or x is null"),
    "select": lambda d: d.select("id", y="x").select("id", x="y"),
    "with_columns": lambda d: d.with_columns(id="id + 0"),
    "within a list": lambda d: d.select("id", x="[x]").select("id", x="unnest(x)"),
    "distinct": lambda d: d.union(d).distinct(),
    "first": lambda d: d.group_by("id").agg(x="first(x)"),
    "key": lambda d: d.group_by("x", "id").agg(n="count(*)").select("id", "x"),
    "sort": lambda d: d.sort("id desc").filter("true"),
    "broadcast": lambda d: d.select("id").join(d, "id", "left", broadcast=True),
    "shuffle": lambda d: d.join(d.select("id"), "id", "full"),
    "persist": lambda d: d.persist(**HERE),
    "function": lambda d: d.filter(lambda row: True),
    "map": lambda d: d.map(dict),
    "groups": lambda d: d.group_by("id").map_groups(lambda group: group, format="pandas"),
    **{form: in_format(form) for form in ("arrow", "pandas", "polars", "numpy", "rows")},
    **{
        f"{form} reversed": lambda d, form=form: d.map_batches(reversed_batch, format=form)
        for form in ("numpy", "rows")
    },
}
REFUSED = {"wide decimal": {"polars"}, "fine duration": {"first", "within a list"}}
"""The steps that read a type which they do not have."""
OUTPUTS = ("collect", "name", "parquet", "jsonl", "csv")


def shown(table):
    """Each value by its id, in a form in which NaN equals NaN, and 1.0 a longer 1.00."""

    def plain(value):
        if isinstance(value, dict):
            return {key: plain(one) for key, one in value.items()}
        if isinstance(value, list | tuple):
            return [plain(one) for one in value]
        if getattr(value, "tzinfo", None):
            return value.astimezone(UTC)
        return "NaN" if value != value else value

    return sorted(zip(table["id"].to_pylist(), plain(table["x"].to_pylist()), strict=True))


def can_hold(output, name, nesting):
    """The manual says what JSON and CSV cannot hold."""
    if output not in ("jsonl", "csv"):
        return True
    is_lost = name in ("bytes", "period") or (output == "jsonl" and name.startswith("float"))
    return not is_lost


def judge(name, nesting, steps, output, folder, random):
    given = pa.table({"id": range(12), "x": column_of(name, nesting, random)})
    rows = from_items(given, tasks=random.choice([1, 3]))
    for step in steps:
        rows = STEPS[step](rows)
    if output in ("collect", "name") or not can_hold(output, name, nesting):
        result = rows.collect(**HERE)
        found = (result if output == "collect" else result.jobs[-1].result()).to_arrow()
    else:
        rows.write(path := folder / f"rows.{output}", **HERE)
        schema = None if output == "parquet" else given.schema
        found = read(path, schema=schema).collect(**HERE).to_arrow()
    assert shown(given) == shown(found)


def is_allowed(name, nesting):
    """Within other types, durations have microseconds, and pandas its periods only as numbers."""
    return nesting == "alone" or name not in ("fine duration", "period")


@differential(38, seed=seeds)
def test_a_value_comes_through_steps_and_outputs_as_it_went_in(tmp_path_factory, seed):
    random = Random(seed)
    name = list(SIMPLE)[seed % len(SIMPLE)]
    nesting = random.choice([one for one in ("alone", *NESTINGS) if is_allowed(name, one)])
    steps = sorted(random.sample(list(STEPS), 2), key="sort".__eq__)  # groups refuse a sort
    output = random.choice(OUTPUTS)
    try:
        judge(name, nesting, steps, output, tmp_path_factory.mktemp("types"), random)
    except Exception as error:
        is_refused = isinstance(error, BadQuery) and "the column 'x'" in str(error)
        if not (is_refused and REFUSED.get(name, set()) & {*steps}):
            error.add_note(f"{name} {nesting}, through {steps} to {output}")
            raise


ATOMS = [None, True, False, 0, 1, -1, 2**53 + 1, 2**63, -(2**70), 1.0, 0.5, "", "1", "é", "\ud83d"]


def maker(random, depth=0):
    """A function that makes the values of one field: regular, or with a rare odd one."""
    match random.choice(["atoms", "list", "object", "data", "odd"] if depth < 3 else ["atoms"]):
        case "list":
            item = maker(random, depth + 1)
            return lambda: [item() for _ in range(random.randrange(3))]
        case "object":
            keys = random.sample(["a", "b", "A", "", "a b"], random.randrange(4))
            fields = {key: maker(random, depth + 1) for key in keys}
            return lambda: {key: make() for key, make in fields.items()}
        case "data":
            item = maker(random, 3)
            return lambda: {f"k{random.getrandbits(40)}": item()}
        case "odd":
            usual, odd = maker(random, depth + 1), maker(random, depth + 1)
            return lambda: odd() if random.random() < 0.01 else usual()
    atoms = random.sample(ATOMS, random.choice([1, 1, 2, 3]))
    return lambda: random.choice(atoms)


def is_same(given, found):
    """Equal, but for nulls in place of missing keys. False is not 0."""
    if isinstance(given, dict) and isinstance(found, dict):
        keys = given.keys() | found.keys()
        return given.keys() <= found.keys() and all(is_same(given.get(k), found[k]) for k in keys)
    if isinstance(given, list) and isinstance(found, list):
        return len(given) == len(found) and all(map(is_same, given, found))
    return given == found and isinstance(given, bool) == isinstance(found, bool)


@differential(2, seed=seeds)
def test_irregular_json_is_written_back_whatever_its_files(tmp_path_factory, seed):
    random, folder = Random(seed), tmp_path_factory.mktemp("json")
    make = maker(random)
    given = [{"id": number, "x": make()} for number in range(400)]
    step = random.choice(list(STEPS))
    written = []
    for count in (1, 4):
        for number in range(count):
            lines = (f"{json.dumps(row)}\n" for row in given[number::count])
            (folder / f"{count}-{number}.jsonl").write_text("".join(lines))
        rows = STEPS[step](read(f"{folder}/{count}-*.jsonl"))
        if random.random() < 0.3:
            rows.write(folder / "between.parquet", **HERE)
            rows = read(folder / "between.parquet")
        rows.write(folder / "out.jsonl", **HERE)
        found = map(json.loads, (folder / "out.jsonl").read_text().splitlines())
        written.append(sorted(found, key=lambda row: row["id"]))
        assert [] == [p for p in zip(given, written[-1], strict=True) if not is_same(*p)][:1], step
    assert written[0] == written[1], step
