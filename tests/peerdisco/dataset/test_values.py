"""The rules of `docs/reference/types.md` for datasets, and those for random steps and batches."""

import json
import warnings
from collections import Counter
from datetime import datetime
from decimal import Decimal
from functools import partial

import pytest

pytest.importorskip("duckdb")

import pyarrow as pa
from pyarrow import parquet

from peerdisco import BadQuery, Job, from_items, read
from peerdisco.dataflow.errors import BadRow
from peerdisco.functions import parquet_reader

HERE = {"runner": "inline"}
FAR = datetime.fromisoformat("9999-12-31")
NEAR = datetime.fromisoformat("2025-01-01")


def rows(dataset, **options):
    return list(dataset.collect(**HERE, **options))


def table(**columns):
    return from_items(pa.table(columns), tasks=1)


@pytest.fixture
def jsonl(tmp_path):
    def write(*files, **options):
        for number, values in enumerate(files):
            lines = (f"{one if isinstance(one, str) else json.dumps(one)}\n" for one in values)
            (tmp_path / f"{number}.jsonl").write_text("".join(lines))
        return read(f"{tmp_path}/?.jsonl", **options)

    return write


@pytest.mark.ci
def test_a_mixed_type_field_can_be_accessed_but_not_compared(jsonl):
    found = jsonl([{"x": 10}, {"x": False}], [{"x": "n/a"}, {"x": {"a": 9}}])
    assert "[10, False, 'n/a', {'a': 9}]" == repr(rows(found.select(value="x")))
    parts = found.select(n="try_cast(x.a as int)", t="x->>'$'").collect(**HERE)
    assert [(None, "10"), (None, "false"), (None, "n/a"), (9, '{"a":9}')] == list(parts.rows())
    assert 4 == found.map(dict).group_by("x").agg(n="count(*)").count(**HERE)
    renamed = found.map_batches(lambda some: [{"value": row["x"]} for row in some], format="rows")
    assert "[10, False, 'n/a', {'a': 9}]" == repr(rows(renamed))
    for wrong in (found.filter("x > 9"), found.sort("x"), found.group_by().agg(m="max(x.a)")):
        with pytest.raises(BadQuery, match=r"'x(\.a)?' holds JSON values of mixed types"):
            rows(wrong)


@pytest.mark.ci
def test_objects_with_many_distinct_keys_round_trip_and_can_be_queried(jsonl):
    given = [{"items": {f"p{n}": n}} for n in range(240)]
    found = jsonl(given[:60], given[60:])
    assert given == rows(found.filter("true"))
    assert [7] == rows(found.group_by().agg(value="sum(items.p7)"))
    assert 241 == found.union(from_items([{"items": {"other": 1}}])).count(**HERE)
    assert 60 == len(rows(jsonl(given[:60], []))[0]["items"])


def test_unselected_values_and_late_keys_in_json_are_validated_too(jsonl, tmp_path):
    usual = [{"n": 1, "other": "x"}] * 50
    assert 51 == len(rows(jsonl([*usual, '{"n": 1, "other": NaN}']).select("n")))
    assert [2] == rows(jsonl([*usual, {"late": 2}]).filter("late > 0").select(value="late"))
    with pytest.raises(BadQuery, match="'n' and 'N' differ only in their letter case"):
        rows(jsonl([*usual, {"N": 1}]).select("n"))
    found = jsonl(usual)
    with (tmp_path / "0.jsonl").open("ab") as file:
        file.write(b'\n{"n": 1, "other": "\xff"}\n')
    with pytest.raises(BadRow, match="line 52: not valid UTF-8"):
        rows(found.select("n"))


@pytest.mark.quick
def test_declared_decimals_keep_all_digits_of_json(jsonl):
    found = jsonl(['{"value": 12345678901234567890.12}', "5"], schema={"value": "decimal(30, 2)"})
    assert [Decimal("12345678901234567890.12"), 5] == rows(found)
    found = jsonl(['{"value": 12345678901234567890.12}', "0.5"], schema={"value": str})
    assert ["12345678901234567890.12", "0.5"] == rows(found)


@pytest.mark.ci
def test_a_column_without_a_name_passes_through_sql(jsonl):
    given = [{"": 1, "v0": 7}]
    assert given == rows(jsonl(given).filter("v0 > 0").distinct().with_columns(v0="v0").sort("v0"))


def test_a_result_and_its_job_return_the_same_inferred_table(jsonl):
    found = jsonl([{"user": 1, "paid": 30, "x": 1}], [{"user": 2.5, "refund": 5}])
    for result in (found.collect(**HERE), found.map_batches(lambda b: b).collect(**HERE)):
        assert ["user", "paid", "x", "refund"] == result.schema.names
        assert result.to_arrow() == result.jobs[-1].result().to_arrow()


@pytest.mark.parametrize("source", ["jsonl", "parquet", "items", "table", "function"])
def test_a_bad_record_is_bad_whichever_columns_are_read(source, jsonl, tmp_path):
    given, schema = (
        [{"id": n, "x": x} for n, x in enumerate(["1", "no", "3"])],
        {"x": int, "id": int},
    )
    parquet.write_table(pa.Table.from_pylist(given), tmp_path / "t.parquet")
    found = {
        "jsonl": jsonl(given, schema=schema),
        "parquet": read(tmp_path / "t.parquet", schema=schema),
        "items": from_items(given, schema=schema),
        "table": from_items(pa.Table.from_pylist(given), schema=schema),
        "function": from_items(given).map(dict, schema=schema),
    }[source]
    assert [0, 2] == rows(found.select(value="id"), max_bad_records=1)
    assert (2, 3) == (found.count(**HERE, max_bad_records=1), found.count(**HERE))
    with pytest.raises(BadQuery, match=r"the column 'x' is int64.*'no'.*schema="):
        rows(found)


@pytest.mark.quick
def test_invalid_json_rows_are_listed_with_their_line_numbers(jsonl):
    found = jsonl([{"x": 1}, {"x": False}, "", "{", [1], {"x": 2}], schema={"x": int})
    result = found.collect(**HERE, max_bad_records=3)
    assert [{"x": 1}, {"x": 2}] == list(result)
    assert [2, 4, 5] == [one.line for one in result.jobs[-1].bad_records()]


@pytest.mark.quick
@pytest.mark.parametrize("wrap", [lambda one: one, lambda one: [{"to": one}]])
def test_int96_timestamps_keep_nanoseconds_unless_years_are_out_of_range(tmp_path, wrap):
    write = partial(parquet.write_table, use_deprecated_int96_timestamps=True, store_schema=False)
    write(pa.table({"value": [wrap(NEAR)]}), tmp_path / "1.parquet")
    assert "timestamp[ns]" in str(read(tmp_path).collect(**HERE).schema)
    write(pa.table({"value": [wrap(FAR), None]}), tmp_path / "2.parquet")
    assert [wrap(NEAR), wrap(FAR), None] == rows(read(tmp_path).filter("true"))
    job = Job("far").run(
        input=[tmp_path / "2.parquet"],
        map_reader=parquet_reader,
        map=lambda batch, _: [(0, batch["value"][0].as_py())],
        **HERE,
    )
    assert [(0, wrap(FAR))] == list(job.result())


def test_names_that_differ_in_case_between_parquet_files_are_one_column(tmp_path):
    for number, name in enumerate(["Amount", "amount", "AMOUNT"]):
        parquet.write_table(pa.table({name: [number]}), tmp_path / f"{number}.parquet")
    assert [{"Amount": 1}, {"Amount": 2}] == rows(read(tmp_path).filter("amount > 0"))
    assert [0, 1, 2] == rows(read(tmp_path, schema={"amount": float}).select(value="amount"))


@pytest.mark.quick
def test_types_that_duckdb_lacks_pass_through_unless_sql_inspects_them():
    months = pytest.importorskip("pandas").period_range("2026-01", periods=2, freq="M")
    wide = pa.array([-1, 1], pa.decimal256(76, 38))
    given = table(m=months.array, w=wide, s=[{"t": 1, "T": 2, "ok": 3}] * 2)
    (found,) = rows(given.group_by("s").agg(m="max(m)", n="count(w) + sum(s.ok)"))
    assert {"s": {"t": 1, "T": 2, "ok": 3}, "m": months[1], "n": 8} == found
    for text, problem in [("m::varchar", "period"), ("w > 0", "decimal256"), ("s['T']", "case")]:
        with pytest.raises(BadQuery, match=problem):
            given.select(x=text)
    with pytest.raises(BadQuery, match="decimal256"):
        given.sort("w")


@pytest.mark.quick
def test_sql_results_that_would_lose_information_are_refused():
    sized = table(size=["S", "L"]).with_columns(size="size::enum('S', 'L')").distinct()
    assert [{"size": "S"}] == rows(sized.filter("size = 'S'"))
    with pytest.raises(BadQuery, match="'size' was an ENUM"):
        sized.group_by().agg(most="max(size)")
    with pytest.raises(BadQuery, match="would be garbled"):
        sized.select(x="['10:00:00+02'::timetz]")
    with pytest.raises(BadQuery, match="unnest turns a struct into several columns"):
        sized.select(x="unnest({'a': 1})")


@pytest.mark.quick
def test_a_missing_column_is_not_resolved_as_a_sql_function():
    given = table(names=[["ada"]])
    for wrong in (lambda: given.select(x="current_user"), lambda: given.distinct("user")):
        with pytest.raises(BadQuery, match=r"there is no column '\w*user'"):
            wrong()
    made = given.select(user="names[1]", x="user", y="list_transform(names, lambda user: user)")
    assert [{"user": "ada", "x": "ada", "y": ["ada"]}] == rows(made)


@pytest.mark.ci
def test_lists_of_floats_join_alike_with_and_without_a_broadcast():
    left = table(value=[[2**24 + n] for n in range(9)])
    right = table(value=pa.array([[2.0**24 + 4]], pa.list_(pa.float32())))
    for broadcast in (True, False):
        assert [[2**24 + 4]] == rows(left.join(right, "value", broadcast=broadcast), partitions=4)


@pytest.mark.quick
def test_a_random_order_favours_no_task():
    both = table(value=["large"] * 20_000).union(table(value=["small"] * 200))
    assert Counter(both.sort("random()").take(200, **HERE))["small"] < 30
    assert 2 == len(rows(both.distinct("value", keep="random()")))


@pytest.mark.quick
def test_a_random_expression_is_drawn_once_for_a_row():
    tens = table(x=[10] * 500)
    assert [10] == rows(tens.group_by().agg(value="avg(x) filter (random() < 0.5)"))
    sides = tens.select(value="case floor(random() * 2) when 0 then 'a' when 1 then 'b' end")
    assert {"a", "b"} == set(rows(sides))
    with pytest.raises(BadQuery, match="would be evaluated twice"):
        tens.group_by().agg(mean="weighted_avg(x, random())")
    assert {None, 1} == set(rows(tens.select(value="nullif(floor(random() * 2), 0)")))


def test_reevaluating_a_random_column_warns_unless_it_was_persisted():
    drawn = table(n=[1]).with_columns(r="random()")
    with warnings.catch_warnings(action="error"):
        kept = drawn.persist(**HERE)
        assert rows(kept) == rows(kept)
    with pytest.warns(UserWarning, match=r"random\(\) is random.*persist"):
        drawn.filter("r < 0.8").count(**HERE)


@pytest.mark.ci
@pytest.mark.parametrize("form", ["numpy", "pandas"])
def test_nulls_and_nan_stay_apart_in_a_filtered_batch(form):
    pytest.importorskip(form)

    def last_two(batch):
        return {"x": batch["x"][[2, 1]]} if form == "numpy" else batch.iloc[[2, 1]]

    made = table(x=[1.0, None, float("nan")]).map_batches(last_two, format=form)
    assert "[{'x': nan}, {'x': None}]" == repr(rows(made))


@pytest.mark.parametrize(
    ("form", "function"),
    [
        ("numpy", pa.table),
        ("numpy", lambda batch: {"x": list(batch["x"])}),
        ("pandas", lambda frame: {"x": frame["x"].to_numpy()}),
    ],
)
def test_nulls_stay_in_whatever_form_a_column_comes_back(form, function):
    pytest.importorskip(form)
    made = table(x=[None, float("nan")]).map_batches(function, format=form)
    assert "[{'x': None}, {'x': nan}]" == repr(rows(made))


@pytest.mark.ci
def test_a_filter_that_raises_stop_iteration_fails():
    with pytest.raises(RuntimeError, match="StopIteration"):
        rows(table(x=[1, 2, 3]).filter(lambda row: next(iter([True] * (row["x"] != 2)))))


@pytest.mark.ci
def test_short_decimals_keep_their_type_if_only_the_nodes_can_open_their_file(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(
        "peerdisco.dataset.sources.parquet.inspect_files", lambda *_: OSError("not here")
    )
    given = pa.table({"price": pa.array([Decimal("1.25")], pa.decimal128(9, 2))})
    parquet.write_table(given, path := tmp_path / "t.parquet", store_decimal_as_integer=True)
    assert given == read(path).collect(runner="inline").to_arrow()


class FrameLikeDasks:
    columns = ("city", "amount")
    dtypes = (str, int)

    def __iter__(self):
        return iter(self.columns)


@pytest.mark.ci
def test_a_lazy_frame_is_not_mistaken_for_its_column_names():
    with pytest.raises(TypeError, match=r"cannot take the rows .* compute\(\) or collect"):
        from_items(FrameLikeDasks())
