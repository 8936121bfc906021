"""A value that nobody has changed returns to PostgreSQL unchanged, whichever route it takes."""

import json
from datetime import date
from decimal import Decimal

import pytest
from hypothesis import HealthCheck, Phase, example, given, settings

import peerdisco
from tests.peerdisco.dataset.databases.inline import read, write
from tests.peerdisco.dataset.databases.values import (
    AWKWARD_DOCUMENTS,
    COLUMNS,
    CREATE_TYPES,
    DEFINITION,
    PLACEHOLDERS,
    ROWS,
    awkward_row,
    comparable,
)

pd = pytest.importorskip("pandas")
pytest.importorskip("polars")

pytestmark = pytest.mark.slow

INLINE = {"runner": "inline"}


def through_batches(batch_format):
    return lambda rows, _: rows.map_batches(lambda batch: batch, format=batch_format, rows=3)


def through_frame(method):
    return lambda rows, _: peerdisco.from_items(getattr(rows.collect(**INLINE), method)())


def through_table(rows, folder):
    rows.write(f"file://{folder}", mode="replace", **INLINE)
    return peerdisco.read(f"file://{folder}")


ROUTES = {
    "sql": lambda rows, _: rows.filter("id >= 0").distinct("id").sort("id desc"),
    "map": lambda rows, _: rows.map(lambda row: {**row}).flat_map(lambda row: [row]),
    "limited map": lambda rows, _: rows.map(lambda row: {**row}, concurrency=2),
    **{name: through_batches(name) for name in ("arrow", "pandas", "numpy", "polars", "rows")},
    **{name: through_frame(name) for name in ("to_arrow", "to_pandas", "to_polars")},
    "table": through_table,
}


@pytest.mark.ci("sql", "map", "pandas", "polars", "to_pandas", "to_polars")
@pytest.mark.filterwarnings("ignore:.* has an interval such as")  # Only lengths are compared.
@pytest.mark.parametrize("route", ROUTES)
def test_every_type_survives_every_route(database, tmp_path, route):
    database.run(
        f"{CREATE_TYPES}; create table original (id int, {DEFINITION});"
        "create table t (like original)"
    )
    differences = ", ".join(
        f"case when a.{comparable(name)} is distinct from b.{comparable(name)} "
        f"""then format('{name}: %s became %s', a."{name}", b."{name}") end"""
        for name in COLUMNS
    )
    numbers = [float("nan"), None, -0.0]
    documents = enumerate([*AWKWARD_DOCUMENTS, None])

    # The failure names each changed value, so slow shrinking would add nothing.
    @settings(
        max_examples=3,
        suppress_health_check=list(HealthCheck),
        phases=[Phase.explicit, Phase.generate],
    )
    @given(ROWS.filter(lambda rows: len(rows) > 1))
    @example([awkward_row(document, numbers[index % 3]) for index, document in documents])
    def check(rows):
        database.run("truncate original")
        for index, row in enumerate(rows):
            database.run(f"insert into original values ({index}, {PLACEHOLDERS})", row)
        write(ROUTES[route](read("table original"), tmp_path / "table"), mode="replace")
        compared = database.run(f"select {differences} from original a full join t b using (id)")
        assert [difference for row in compared for difference in row if difference] == []
        assert len(compared) == len(rows)

    check()


DOCUMENTS = [{"items": 1}, {"coupon": "X", "lines": [{"a": 1}, {"b": None}]}, {"items": 2.5}, None]
EVENTS = [{"id": index, "payload": document} for index, document in enumerate(DOCUMENTS)]


def from_lines(folder):
    (folder / "events.jsonl").write_text("\n".join(map(json.dumps, EVENTS)))
    return peerdisco.read(folder / "events.jsonl")


def from_inner_documents(_):
    outer = read("select %s::jsonb as events", params=[json.dumps(EVENTS)])
    return outer.flat_map(lambda row: row["events"])


SOURCES = {
    "rows": lambda _: peerdisco.from_items(EVENTS),
    "frame": lambda _: peerdisco.from_items(pd.DataFrame(EVENTS)),
    "map": lambda _: peerdisco.from_items(range(4)).map(lambda index: EVENTS[index]),
    "lines": from_lines,
    "inner documents": from_inner_documents,
}


@pytest.mark.ci
@pytest.mark.parametrize("source", SOURCES)
def test_dictionaries_reach_a_json_column_without_the_keys_of_other_rows(
    database, tmp_path, source
):
    database.run("create table t (id int, document jsonb, label text)")
    events = SOURCES[source](tmp_path).filter("id >= 0").with_columns(label="'seen'")
    write(events.rename(document="payload"))
    written = database.run("select document::text from t order by id")
    assert [text for (text,) in written] == [
        '{"items": 1}',
        '{"lines": [{"a": 1}, {"b": null}], "coupon": "X"}',
        '{"items": 2.5}',
        None,
    ]


def test_a_document_may_contain_dates_and_decimals(database):
    database.run("create table t (document json)")
    documents = [{"day": date(2026, 1, 2)}, {"price": Decimal("1.10")}, {"count": 1e20}]
    write([{"document": document} for document in documents])
    assert database.run("select document::text from t") == [
        ('{"day":"2026-01-02"}',),
        ('{"price":1.10}',),
        ('{"count":100000000000000000000}',),
    ]


@pytest.mark.ci
def test_a_query_that_computes_with_a_struct_still_sees_the_struct(database):
    database.run("create table t (payload jsonb, twice int)")
    write(peerdisco.from_items([{"payload": {"n": 2}}]).with_columns(twice="payload.n * 2"))
    assert database.run("table t") == [({"n": 2}, 4)]


@pytest.mark.ci
def test_merged_dictionaries_cause_a_warning(database):
    database.run("create table t (id int, payload jsonb, items float8)")
    with pytest.warns(UserWarning, match="column 'payload' were merged"):
        write(peerdisco.from_items(EVENTS).with_columns(items="payload.items"))


def test_a_function_may_return_the_text_of_a_document(database):
    database.run("create table t (document jsonb)")
    documents = read("""select unnest(array['{"a": 1}', 'null']::jsonb[]) as document""")
    write(documents.map(lambda row: {"document": row["document"] and json.dumps(row["document"])}))
    assert database.run("table t") == [({"a": 1},), (None,)]


def test_a_missing_time_of_pandas_becomes_null(database):
    database.run("create table t (document jsonb)")
    write([{"document": {"at": pd.NaT}}, {"document": {"at": pd.Timestamp("2026-01-02")}}])
    assert database.run("table t") == [({"at": None},), ({"at": "2026-01-02T00:00:00"},)]


@pytest.mark.ci
@pytest.mark.parametrize("has_batches", [False, True])
def test_a_map_that_passes_through_a_function_becomes_an_object(database, has_batches):
    database.run("create table t (id int, plain jsonb, nested jsonb)")
    rows = peerdisco.from_items([0, 1]).map(lambda number: {"id": number})
    rows = rows.with_columns(plain="map(['a'][:id], [7][:id])", nested="{counts: plain}")
    if has_batches:
        rows = rows.map_batches(lambda table: table)
    write(rows.map(dict))
    assert database.run("table t order by id") == [
        (0, {}, {"counts": {}}),
        (1, {"a": 7}, {"counts": {"a": 7}}),
    ]


def test_stored_structs_with_nulls_cause_a_warning(database, tmp_path):
    database.run("create table t (id int, payload jsonb)")
    stored = through_table(peerdisco.from_items(EVENTS), tmp_path / "table")
    with pytest.warns(UserWarning, match="column 'payload' were merged"):
        write(stored)
    write(stored.with_columns(payload="to_json(payload)"))


LONG = "0.12345678901234567891"


@pytest.mark.ci
@pytest.mark.parametrize("suffix", ["jsonl", "json"])
@pytest.mark.parametrize("number_type", ["numeric", "numeric(30, 20)"])
def test_json_files_keep_their_long_decimals(database, tmp_path, suffix, number_type):
    database.run(f"create table t (id int, n {number_type}, document jsonb, f float8)")
    numbers = ["1", LONG, "2.5e-7", "null"]
    lines = [
        f'{{"id": {index}, "n": {n}, "document": {{"n": [{n}]}}, "f": {n}}}'
        for index, n in enumerate(numbers)
    ]
    path = tmp_path / f"rows.{suffix}"
    path.write_text("\n".join(lines) if suffix == "jsonl" else f"[{','.join(lines)}]")
    write(peerdisco.read(path).filter("id >= 0"))
    expected = [None if n == "null" else Decimal(n) for n in numbers]
    written = database.run("select n, (document #>> '{n,0}')::numeric from t order by id")
    assert written == list(zip(expected, expected, strict=True))
    for rounded in (peerdisco.read(path).filter("n > 0"), peerdisco.read(path).map(dict)):
        with pytest.warns(UserWarning, match="has numbers that were rounded"):
            write(rounded.select("id", "n"))


@pytest.mark.ci
@pytest.mark.parametrize("style", ["postgres", "sql_standard"])
def test_an_interval_that_would_return_differently_causes_a_warning(database, style):
    changed = ["36:00:00", "-100:00:00", "1 day -01:00:00", "-1 day +00:00:01"]
    kept = ["1 day 12:59:59.5", "-30 days -23:00:00", "-3 days", "3 days", "-00:30:00", "0"]
    statement = f"select %s::interval as wait from set_config('IntervalStyle', '{style}', true)"
    for text in changed:
        with pytest.warns(UserWarning, match="column 'wait' has an interval"):
            read(statement, params=[text])
    read(statement, params=[changed[0]], schema={"wait": "interval"})
    for text in kept:
        read(statement, params=[text])
