"""Runtime join filters keep every matching row, whatever the types and the spread of the keys."""

from decimal import Decimal
from itertools import product

import pytest

duckdb = pytest.importorskip("duckdb")

import numpy as np  # noqa: E402 - after the skip
import pyarrow as pa  # noqa: E402

from peerdisco import from_items, query  # noqa: E402
from peerdisco.dataset.execution import small_sides  # noqa: E402
from peerdisco.dataset.execution.key_sets import KeySet, encode_keys, extract_keys  # noqa: E402
from peerdisco.dataset.execution.keys import hash_keys  # noqa: E402
from peerdisco.dataset.plan.stages import joins  # noqa: E402

NEAR = [-3, -1, 0, 1, 2, 5, 100, None]
COLUMNS = {
    "int8": pa.array([*NEAR, -128, 127], pa.int8()),
    "int32": pa.array([*NEAR, -(2**31), 2**31 - 1], pa.int32()),
    "dense": pa.array([-1, 2, 2, 7, 100, None]),
    "far": pa.array([2**40, 2**40 + 3, None]),
    "wide steps": pa.array([-70_000, 2, 70_000, *range(1000, 2000)]),
    "extreme": pa.array([*NEAR, -(2**63), 2**63 - 1, 2**40, 2**53, 2**53 + 1]),
    "inexact": pa.array([2**53 + 1, 2**53 + 3]),
    "uint32": pa.array([2**32 - 1, 2**32 - 2], pa.uint32()),
    "uint64": pa.array([2, 2**32 - 1, 2**63, 2**64 - 1], pa.uint64()),
    "float": pa.array([*NEAR, -0.0, 2.5, 2.0**53, float("nan")], pa.float64()),
    "decimal": pa.array([Decimal("2.00"), Decimal("-1.00"), Decimal("2.50"), None]),
    "nulls": pa.array([None], pa.int64()),
    "empty": pa.array([], pa.int64()),
}
TABLES = {name: pa.table({"k": column}) for name, column in COLUMNS.items()}


def encode(table):
    return encode_keys([extract_keys(table, ("k",))])


def encode_as_0_11_0(table):
    return hash_keys(table, ("k",)).tobytes()


def find(pieces, table, bytes_max=1 << 20):
    return table.filter(KeySet(pieces, bytes_max).find(table, ("k",)))


@pytest.mark.parametrize("small", TABLES)
def test_a_key_set_keeps_the_rows_that_duckdb_joins(database, small):
    keys = TABLES[small]
    halves = keys[: len(keys) // 2], keys[len(keys) // 2 :]
    for large in TABLES.values():
        joined = database.from_arrow(large).join(database.from_arrow(keys), "k", "semi")
        expected = {repr(key) for (key,) in joined.fetchall()}
        for first, second in product([encode, encode_as_0_11_0], repeat=2):
            kept = find([first(halves[0]), second(halves[1])], large)
            assert expected <= set(map(repr, kept["k"].to_pylist()))


def test_dense_keys_are_exact_in_any_order_unless_memory_is_short():
    pieces = [encode(pa.table({"k": np.arange(n, n + 9000, 3)})) for n in (9000, -9000, 0)]
    keys = KeySet(pieces, 1 << 20)
    for first in (20_000, 8990, -9010, -10, 17_990):
        rows = np.arange(first, first + 20)
        expected = (rows % 3 == 0) & (rows >= -9000) & (rows < 18_000)
        assert keys.find(pa.table({"k": rows}), ("k",)).to_pylist() == expected.tolist()
    rows = pa.table({"k": np.arange(-20_000, 20_000)})
    assert len(find(pieces, rows)) == 9000 < len(find(pieces, rows, bytes_max=100))


def test_integers_that_are_equal_as_floats_are_kept():
    assert len(find([encode(pa.table({"k": [2**53]}))], pa.table({"k": [2**53 + 1]}))) == 1


@pytest.mark.parametrize(("broadcast_bytes", "integers_max"), [(0, 1000), (24, 2)])
@pytest.mark.parametrize("large", ["int32", "extreme", "uint64", "float", "decimal", "empty"])
def test_a_filtered_join_equals_duckdb(database, monkeypatch, large, broadcast_bytes, integers_max):
    monkeypatch.setattr(joins, "BROADCAST_BYTES", broadcast_bytes)
    monkeypatch.setattr(joins, "RUNTIME_FILTER_RATIO", 0.001)
    monkeypatch.setattr(small_sides, "INTEGERS_MAX", integers_max)
    facts = pa.concat_tables([TABLES[large]] * 20)
    text = "select a.k::varchar, b.k::varchar as other from facts a join keys b on a.k = b.k"
    for keys in (TABLES[name] for name in ("dense", "int8", "inexact", "empty")):
        inputs = {"facts": from_items(facts, tasks=2), "keys": from_items(keys, tasks=3)}
        rows = query(text, **inputs).collect(runner="inline", single_task=False).rows()
        with database.cursor() as cursor:
            cursor.register("facts", facts).register("keys", keys)
            assert sorted(rows) == sorted(cursor.sql(text).fetchall())


def test_tasks_that_run_at_once_leave_room_for_the_filter(monkeypatch):
    monkeypatch.setattr(small_sides, "total", lambda _name: 0)
    monkeypatch.setattr(small_sides, "room", lambda: 1 << 30)
    sizes = {}
    monkeypatch.setattr(
        small_sides, "contribute", lambda name, size, *_: sizes.update({name: size})
    )
    table = pa.table({"k": np.arange(200_000), "v": np.random.default_rng(0).random(200_000)})
    limits = joins.Limits("j", 32 << 20, 64 << 20, 64 << 20, expects_broadcast=False)
    side = joins.SmallSide(name="j-0", keys=("k",), limits=limits)
    assert not list(small_sides.contribute_small_side(side, [table], (), tasks=2))
    assert list(small_sides.contribute_small_side(side, [table], (), tasks=48)) == [table]
    assert 48 * sizes[limits.keys_name] <= limits.keys
