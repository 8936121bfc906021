"""Jobs whose functions yield tables, beside the same in plain Python."""

import datetime as dt
import random
from collections import Counter, defaultdict
from decimal import Decimal
from functools import partial
from operator import itemgetter

import pytest

from peerdisco import Columns
from peerdisco.dataflow import default_partition
from peerdisco.functions import sum_reduce

pa = pytest.importorskip("pyarrow")
pytest.importorskip("numpy")

DAY = dt.datetime.fromisoformat("2026-01-01")
USERS = ["ada", "Zoë", "李", "", None]
ORDERS = [
    {
        "user": USERS[number * 7 % 5],
        "day": DAY + dt.timedelta(days=number % 3),
        "price": Decimal(number) / 100 if number % 11 else None,
        "line": number,
    }
    for number in range(500)
]
SCHEMA = pa.schema(
    {"user": pa.string(), "day": pa.timestamp("us"), "price": pa.decimal128(9, 2), "line": "int64"}
)
PARTITIONS = 4


def orders(line, params):
    """Each line of the input is a table of a few orders; some are empty."""
    start, stop = map(int, line.split())
    yield Columns(pa.Table.from_pylist(ORDERS[start:stop], SCHEMA), ["user", "day"])


INPUT = "0 0\n0 3\n" + "".join(f"{start} {start + 7}\n" for start in range(3, 500, 7))


@pytest.fixture
def reduced(bench):
    """Runs a map on two inputs and the reduces, and returns the records of each partition."""

    def reduced(functions, *texts, **options):
        mapped = [
            bench.map(functions, bench.text(text, f"in-{number}"), partitions=PARTITIONS)
            for number, text in enumerate(texts)
        ]
        found = []
        for label in range(PARTITIONS):
            segments = [one for outcome in mapped for one in bench.segments(outcome, label)]
            outcome = bench.reduce(functions, *segments, label=label, final=True, **options)
            found.append(bench.records(outcome))
        return found

    return reduced


def halves():
    lines = INPUT.splitlines(keepends=True)
    return "".join(lines[:30]), "".join(lines[30:])


def expected_sums():
    sums = defaultdict(Decimal)
    for order in ORDERS:
        sums[order["user"], order["day"]] += order["price"] or 0
    return sums


def test_a_group_by_equals_that_of_plain_python(reduced):
    def add_up(records, params):
        groups = records.to_arrow().group_by(["user", "day"], use_threads=False)
        yield Columns(groups.aggregate([("price", "sum")]))

    found = [
        record for part in reduced({"map": orders, "reduce": add_up}, *halves()) for record in part
    ]
    sums = {(user, day): price for user, (day, price) in found}
    assert expected_sums() == sums
    assert len(sums) == len(found)


@pytest.mark.parametrize("sort", [False, True])
def test_a_reduce_of_pairs_reads_the_rows(reduced, sort):
    def count(records, params):
        for key, (_price, _line) in records:
            yield key, 1

    def without_gaps(line, params):
        for columns in orders(line, params):
            yield Columns(columns.table.drop_null(), columns.keys)

    def add_up(records, params):
        return sum_reduce(count(records, params), params)

    counts = Counter(
        (one["user"], one["day"])
        for one in ORDERS
        if one["user"] is not None and one["price"] is not None
    )
    found = reduced({"map": without_gaps, "reduce": add_up, "sort": sort}, *halves())
    assert sorted(counts.items()) == sorted(record for part in found for record in part)
    if sort:
        assert all(part == sorted(part) for part in found)


def sides(line, params):
    """Numbers with their squares, and some of them with names."""
    numbers = range(*map(int, line.split()))
    yield Columns(pa.table({"n": numbers, "square": [n * n for n in numbers]}), "n", "squares")
    named = [float(n) for n in numbers if n % 3 == 0]
    names = pa.table({"n": pa.array(named, "float64"), "name": pa.array(map(str, named), "string")})
    yield Columns(names, "n", "names")


def join(records, params):
    for part in records.parts():
        squares, names = part.to_arrow("squares"), part.to_arrow("names")
        squares = squares.set_column(0, "n", squares["n"].cast("float64"))
        yield Columns(squares.join(names, "n", join_type="inner", use_threads=False))


@pytest.mark.parametrize("memory", [1 << 26, 1 << 12])
def test_a_join_equals_that_of_plain_python_also_in_little_memory(reduced, memory):
    found = reduced(
        {"map": sides, "reduce": join}, "0 900\n", "900 2000\n2000 2001\n", memory=memory
    )
    expected = [(float(n), (n * n, f"{n}.0")) for n in range(0, 2001, 3)]
    assert expected == sorted(record for part in found for record in part)


def test_parts_never_split_a_key(reduced):
    def numbers_of(records, params):
        for number, part in enumerate(records.parts()):
            table = part.to_arrow("squares")
            yield number, (len(part.to_arrow("names")), table["n"].unique().to_pylist())

    found = reduced({"map": sides, "reduce": numbers_of}, "0 900\n", "600 1500\n", memory=1 << 12)
    parts = [part for partition in found for _, part in partition]
    assert len(parts) > PARTITIONS
    assert [*range(1500)] == sorted(number for _, numbers in parts for number in numbers)
    assert 600 == sum(count for count, _ in parts)


@pytest.mark.parametrize("memory", [1 << 21, 1 << 18], ids=["held", "spilled"])
@pytest.mark.parametrize("way", ["table", "pairs", "sorted"])
def test_small_parts_have_each_row_once_and_none_is_empty(bench, monkeypatch, memory, way):
    monkeypatch.setattr("peerdisco.dataflow.columns.parts.STORED_BYTES", 1 << 14)
    draw = random.Random(1)
    rows = [(draw.randrange(20), draw.getrandbits(63)) for _ in range(60_000)]

    def table(line, params):
        yield Columns(pa.table(list(map(list, zip(*rows, strict=True))), ["key", "value"]), "key")

    def contents(records, params):
        for number, part in enumerate(records.parts()):
            pairs = (
                zip(*part.to_arrow().to_pydict().values(), strict=True) if way == "table" else part
            )
            yield number, list(pairs)

    segments = bench.segments(bench.map({"map": table}, bench.text("x\n"), partitions=1), 0)
    outcome = bench.reduce({"reduce": contents, "sort": way == "sorted"}, *segments, memory=memory)
    parts = [part for _, part in bench.records(outcome)]
    assert len(parts) > 10
    assert len(rows) == outcome.records_in == sum(map(len, parts))
    by_key = partial(sorted, key=itemgetter(0))
    for part in parts:
        keys = {key for key, _ in part}
        assert keys
        assert by_key(row for row in rows if row[0] in keys) == (
            part if way == "sorted" else by_key(part)
        )


@pytest.mark.quick
def test_pairs_can_be_read_as_a_table(reduced):
    def lengths(line, params):
        for word in line.split():
            yield word, len(word)

    def longest(records, params):
        table = records.to_arrow()
        yield "words", (table.num_rows, sum(table["value"].to_pylist()))

    found = reduced({"map": lengths, "reduce": longest}, "ada ben ada\n", "cleo\n")
    totals = [value for part in found for _, value in part]
    assert (4, 13) == tuple(map(sum, zip(*totals, strict=True)))


@pytest.mark.ci
@pytest.mark.parametrize("sort", [False, True])
def test_mixing_tables_and_pairs_in_one_stage_fails_the_reduce(bench, sort):
    def mixed(line, params):
        if line == "pairs\n":
            yield "ada", 1
        else:
            yield Columns(pa.table({"key": ["ada"], "value": [2]}), "key")

    texts = [bench.text("pairs\n", "pairs"), bench.text("table\n", "table")]
    mapped = [bench.map({"map": mixed}, text, partitions=PARTITIONS) for text in texts]
    label = default_partition("ada", PARTITIONS)
    segments = [one for outcome in mapped for one in bench.segments(outcome, label)]
    pack = bench.pack({"reduce": sum_reduce, "sort": sort})
    outcome = bench.run(bench.request(pack, "reduce", segments))
    assert "some tasks of the previous stage yielded Columns" in outcome.error.message


@pytest.mark.quick
def test_rows_are_counted_not_tables(bench):
    outcome = bench.map({"map": orders}, bench.text("0 500\n"), partitions=1)
    assert (1, 500) == (outcome.records_in, outcome.records_out)

    def size(records, params):
        yield "rows", records.to_arrow().num_rows

    reduced = bench.reduce({"reduce": size}, *bench.segments(outcome, 0))
    assert (500, 1) == (reduced.records_in, reduced.records_out)

    def sizes(records, params):
        for part in records.parts():
            yield "rows", part.to_arrow().num_rows

    reduced = bench.reduce({"reduce": sizes}, *bench.segments(outcome, 0), memory=1 << 12)
    assert 500 == reduced.records_in
    assert reduced.records_out > 1


def failure(bench, function, **functions):
    outcome = bench.run(
        bench.request(
            bench.pack({"map": function, **functions}), "map", [bench.text("x\n")], partitions=2
        )
    )
    return outcome.error.message


@pytest.mark.quick
def test_errors_say_what_to_do(bench):
    table = pa.table({"a": [1, 2]})

    def bare(line, params):
        yield table

    def keyless(line, params):
        yield Columns(table)

    def mixed(line, params):
        yield Columns(table, "a")
        yield "a", 1

    def keyed(line, params):
        yield Columns(table, "a")

    assert "yield peerdisco.Columns(table, keys=[...])" in failure(bench, bare)
    assert "needs the names of its key columns" in failure(bench, keyless)
    assert "either Columns or pairs" in failure(bench, mixed)
    for name in ("combiner", "partition"):
        message = failure(bench, keyed, **{name: lambda *_: 0})
        assert f"a map that yields Columns cannot have a {name} function" in message


def reduce_as_pairs(bench, tables, **options):
    """Return the outcome of a reduce that iterates over the given `Columns` objects."""
    functions = {"map": lambda *_: tables(), "reduce": lambda records, _: records}
    segments = bench.segments(bench.map(functions, bench.text("once\n")), 0)
    return bench.run(bench.request(bench.pack(functions | options), "reduce", segments))


def one_row(keys="k", name="", **values):
    return Columns(pa.Table.from_pylist([values]), keys, name)


@pytest.mark.quick
@pytest.mark.parametrize("sort", [False, True])
def test_tables_with_different_columns_cannot_be_read_as_pairs(bench, sort):
    outcome = reduce_as_pairs(bench, lambda: [one_row(k=1, kg=2), one_row(k=1, eur=3)], sort=sort)
    assert "must have the same columns; got k, kg and k, eur" in outcome.error.message


@pytest.mark.quick
def test_pairs_from_tables_of_different_names_and_columns_cause_a_warning(bench):
    outcome = reduce_as_pairs(
        bench, lambda: [one_row(name="a", k=1, kg=2), one_row(name="b", k=1, eur=3)]
    )
    assert [(1, 2), (1, 3)] == sorted(bench.records(outcome))
    assert "'a' has kg, but 'b' has eur" in outcome.warnings[0]


@pytest.mark.ci
@pytest.mark.parametrize(
    ("tables", "pairs"),
    [
        (lambda: [one_row(k=1, x=2, y=3), one_row("j", j=1, x=2, y=3)], [(1, (2, 3))] * 2),
        (lambda: [one_row(k=1, j=2), one_row("j", k=1, j=2)], [(1, 2), (2, 1)]),
        (lambda: [one_row(name="a", k=1, x=2), one_row(name="b", k=1, x=2)], [(1, 2)] * 2),
        (lambda: [one_row(k=1, x=2), Columns(pa.table({"k": [1]})[:0], "k", "b")], [(1, 2)]),
    ],
    ids=["renamed key", "other key", "other name", "no rows"],
)
def test_tables_whose_values_mean_the_same_are_read_as_pairs(bench, tables, pairs):
    outcome = reduce_as_pairs(bench, tables)
    assert (pairs, []) == (sorted(bench.records(outcome)), list(outcome.warnings))


@pytest.mark.quick
def test_tables_that_do_not_fit_together_fail_the_reduce(bench):
    def shaped(line, params):
        yield Columns(pa.table({"a": [1], line.strip(): [1]}), "a")

    def typed(line, params):
        yield Columns(pa.table({"a": [line] if line == "x\n" else [1]}), "a")

    def read(records, params):
        yield Columns(records.to_arrow())

    for function, message in (
        (shaped, "must have the same columns; got a, x and a, y"),
        (typed, "must have columns of equal types"),
    ):
        mapped = bench.map({"map": function}, bench.text("x\ny\n"))
        outcome = bench.run(
            bench.request(
                bench.pack({"reduce": read}),
                "reduce",
                bench.segments(mapped, 0),
            )
        )
        assert message in outcome.error.message
