"""The table tasks, each written for peerdisco, DuckDB and Polars.

A task reads its files from the working directory. It returns its rows, or writes them to `OUT`.
"""

import io
from collections.abc import Callable
from contextlib import redirect_stdout
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

import duckdb
import pandas as pd
import polars as pl
import pyarrow as pa
from common_parts.clusters import PROCESSORS
from polars import col
from pyarrow import parquet

from peerdisco import Dataset, call, from_items, query, read

OUT = Path("out")
SHOWN_ROWS = 10
_GROUP = "select zone, count(*) as trips, sum(minutes * km) as effort from {} group by zone"
_LEGS = """
    select leg.dock, sum(leg.minutes) as minutes from (select unnest(legs) as leg from {})
    group by all"""
_UPSERT = """
    select * from 'trips.parquet' anti join 'changes.parquet' using (trip)
    union all from 'changes.parquet'"""
_FLOAT_FARES = "select * replace (fare::double as fare) from 'trips.parquet'"
_DATABASE = duckdb.connect(config={"threads": PROCESSORS})
_DATABASE.execute("set enable_progress_bar = false")


class Task(NamedTuple):
    """One task, as each system runs it. A plain library stands in for DuckDB in `limit`.

    Attributes:
        prepare: What happens before the clock starts.
        fetch: Returns the rows that peerdisco has written to a tag.
    """

    ours: Callable[[], Any]
    duckdb: Callable[[], Any] | None
    polars: Callable[[], Any] | None = None
    limit: Callable[[], Any] | None = None
    prepare: Callable[[], Any] = lambda: None
    fetch: Callable[[], Any] | None = None


def _sql(text: str) -> pa.Table:
    return _DATABASE.sql(text).to_arrow_table()


def _copy(select: str, name: str = "a.parquet", options: str = "(compression snappy)") -> None:
    _DATABASE.execute(f"copy ({select}) to '{OUT / name}' {options}")


def _save(rows: Dataset, name: str = "a.parquet") -> None:
    rows.write(OUT / name)


def _sink(rows: pl.LazyFrame) -> None:
    rows.sink_parquet(OUT / "a.parquet", compression="snappy")


def _scan(path: str) -> pl.LazyFrame:
    if path.endswith(".parquet"):
        return pl.scan_parquet(path)
    return pl.scan_ndjson(path) if "json" in path else pl.scan_csv(path, try_parse_dates=True)


def _group(rows: Dataset) -> pa.Table:
    return rows.group_by("zone").agg(trips="count(*)", effort="sum(minutes * km)").to_arrow()


def _group_polars(rows: pl.LazyFrame) -> pl.DataFrame:
    effort = (col("minutes") * col("km")).sum()
    return rows.group_by("zone").agg(trips=pl.len(), effort=effort).collect()


def _grouping(path: str, **options: Any) -> Task:
    return Task(
        lambda: _group(read(path, **options)),
        lambda: _sql(_GROUP.format(repr(path))),
        lambda: _group_polars(_scan(path)),
    )


def _grouping_in_sql(path: str) -> Task:
    return _grouping(path)._replace(ours=lambda: query(_GROUP.format(repr(path))).to_arrow())


def _grouping_by_url(path: str) -> Task:
    return _grouping(path)._replace(ours=lambda: _group(read(Path(path).resolve().as_uri())))


def _describing(path: str) -> Task:
    return Task(
        lambda: pa.table({"name": read(path).schema.names}),
        lambda: _sql(f"select column_name as name from (describe {path!r})"),
        lambda: pa.table({"name": _scan(path).collect_schema().names()}),
    )


def _showing(path: str) -> Task:
    def show() -> pa.Table:
        with redirect_stdout(io.StringIO()) as shown:
            read(path).show(SHOWN_ROWS)
        lines = shown.getvalue().splitlines()[1 : SHOWN_ROWS + 1]
        return pa.table({"trip": [int(line.split()[0]) for line in lines]})

    return Task(
        show,
        lambda: _sql(f"from {path!r} limit {SHOWN_ROWS}").select(["trip"]),
        lambda: _scan(path).head(SHOWN_ROWS).collect().select("trip"),
    )


def _converting(path: str) -> Task:
    return Task(
        lambda: _save(read(path)), lambda: _copy(f"from {path!r}"), lambda: _sink(_scan(path))
    )


def _find_series(bike: str) -> str:
    return bike.strip().lower()[:3]


def _calling(path: str, read_frame: Callable[[str], pd.DataFrame]) -> Task:
    def in_pandas() -> pd.DataFrame:
        frame = read_frame(path)
        return frame.assign(series=frame["bike"].map(_find_series))

    return Task(
        lambda: read(path).with_columns(series=call(_find_series, "bike")).to_pandas(),
        None,
        limit=in_pandas,
    )


@cache
def load_frame() -> pd.DataFrame:
    return _DATABASE.sql(_FLOAT_FARES).df()


def _add_speed(row: dict[str, Any]) -> dict[str, Any]:
    return {"trip": row["trip"], "zone": row["zone"].upper(), "speed": row["km"] / row["minutes"]}


def _add_hours(batch: pd.DataFrame) -> pd.DataFrame:
    return batch.assign(hours=batch["minutes"] / 60)


def _map_rows(table: pa.Table) -> None:
    mapped = pa.Table.from_pylist(list(map(_add_speed, table.to_pylist())))
    parquet.write_table(mapped, OUT / "a.parquet")


def _map_frame(frame: pd.DataFrame) -> None:
    _DATABASE.from_df(_add_hours(frame)).write_parquet(str(OUT / "a.parquet"), compression="snappy")


def _upsert_polars() -> None:
    changes = _scan("changes.parquet")
    _sink(pl.concat([_scan("trips.parquet").join(changes, on="trip", how="anti"), changes]))


def _count_legs_polars(rows: pl.LazyFrame) -> pl.DataFrame:
    zone = col("rider").struct["home"].struct["zone"]
    return rows.group_by(zone).agg(legs=col("legs").list.len().sum()).collect()


_CSV_TASKS = {
    "csv": _grouping("trips.csv"),
    "csv_sql": _grouping_in_sql("trips.csv"),
    "csv_url": _grouping_by_url("trips.csv"),
    "csv_quoted": _grouping("quoted.csv"),
    "csv_gzip": _grouping("trips.csv.gz"),
    "csv_files": _grouping("hourly/*.csv"),
    "csv_schema": _describing("trips.csv"),
    "csv_wide_schema": _describing("wide.csv"),
    "csv_show": _showing("trips.csv"),
    "csv_to_parquet": _converting("trips.csv"),
    "csv_count": Task(
        lambda: pa.table({"n": [read("trips.csv").count()]}),
        lambda: _sql("select count(*) as n from 'trips.csv'"),
        lambda: _scan("trips.csv").select(n=pl.len()).collect(),
    ),
    "csv_wide": Task(
        lambda: read("wide.csv").group_by("zone").agg(s1="sum(s1)", s98="sum(s98)").to_arrow(),
        lambda: _sql("select zone, sum(s1) as s1, sum(s98) as s98 from 'wide.csv' group by all"),
        lambda: _scan("wide.csv").group_by("zone").agg(col("s1", "s98").sum()).collect(),
    ),
    "csv_european": Task(
        lambda: (
            read("european.csv", schema={"fare": "decimal(8, 2) like 1.234,5"})
            .group_by("day")
            .agg(fare="sum(fare)")
            .to_arrow()
        ),
        lambda: _sql(
            "select day, sum(fare) as fare from read_csv('european.csv', decimal_separator=',', "
            "types={'fare': 'decimal(8, 2)'}, dateformat='%d.%m.%Y') group by all"
        ),
        lambda: (
            pl.scan_csv("european.csv", separator=";", decimal_comma=True)
            .group_by(col("day").str.to_date("%d.%m.%Y"))
            .agg(col("fare").sum())
            .collect()
        ),
    ),
    "csv_to_pandas": Task(
        lambda: read("trips.csv").to_pandas(),
        lambda: _DATABASE.sql("from 'trips.csv'").df(),
        lambda: _scan("trips.csv").collect().to_pandas(),
    ),
    "csv_to_partitions": Task(
        lambda: read("trips.csv").write((OUT / "days").resolve().as_uri(), partition_by="day"),
        lambda: _copy("from 'trips.csv'", "days", "(format parquet, partition_by day)"),
        lambda: _scan("trips.csv").sink_parquet(
            pl.PartitionBy(OUT / "days", key="day"), mkdir=True, compression="snappy"
        ),
    ),
    "csv_append": _converting("trips.csv")._replace(
        ours=lambda: read("trips.csv").write("tag://appended", mode="append"),
        fetch=lambda: read("tag://appended").to_arrow(),
    ),
    "csv_map_batches": Task(
        lambda: _save(read("trips.csv").map_batches(_add_hours, format="pandas")),
        lambda: _map_frame(_DATABASE.sql("from 'trips.csv'").df()),
        lambda: _map_frame(_scan("trips.csv").collect().to_pandas()),
    ),
}
_JSON_TASKS = {
    "json": _grouping("trips.jsonl"),
    "json_typed": _grouping("trips.jsonl", schema={"zone": str, "minutes": int, "km": float}),
    "json_sql": _grouping_in_sql("trips.jsonl"),
    "json_url": _grouping_by_url("trips.jsonl"),
    "json_schema": _describing("trips.jsonl"),
    "json_show": _showing("trips.jsonl"),
    "json_nested_to_parquet": _converting("nested.jsonl"),
    "json_nested": Task(
        lambda: (
            read("nested.jsonl")
            .group_by(zone="rider.home.zone")
            .agg(legs="sum(len(legs))")
            .to_arrow()
        ),
        lambda: _sql(
            "select rider.home.zone, sum(len(legs)) as legs from 'nested.jsonl' group by 1"
        ),
        lambda: _count_legs_polars(_scan("nested.jsonl")),
    ),
}
_PARQUET_TASKS = {
    "parquet": _grouping("history.parquet"),
    "parquet_url": _grouping_by_url("history.parquet"),
    "parquet_show": _showing("history.parquet"),
    "parquet_filter": Task(
        lambda: _save(read("history.parquet").filter("not is_member")),
        lambda: _copy("from 'history.parquet' where not is_member"),
        lambda: _sink(_scan("history.parquet").filter(~col("is_member"))),
    ),
    "parquet_unnest": Task(
        lambda: query(_LEGS.format("'nested.parquet'")).to_arrow(),
        lambda: _sql(_LEGS.format("'nested.parquet'")),
        lambda: (
            _scan("nested.parquet")
            .select("legs")
            .explode("legs")
            .unnest("legs")
            .group_by("dock")
            .agg(col("minutes").sum())
            .collect()
        ),
    ),
    "parquet_sort": Task(
        lambda: _save(read("trips.parquet").sort("rider", "trip")),
        lambda: _copy("from 'trips.parquet' order by rider, trip"),
        lambda: _sink(_scan("trips.parquet").sort("rider", "trip")),
    ),
    "parquet_distinct": Task(
        lambda: _save(read("trips.parquet").distinct("rider", "day", keep="trip desc")),
        lambda: _copy("select distinct on (rider, day) * from 'trips.parquet' order by trip desc"),
        lambda: _sink(_scan("trips.parquet").sort("trip").unique(["rider", "day"], keep="last")),
    ),
    "parquet_upsert": Task(
        lambda: read("changes.parquet").write("tag://upserted", mode="upsert", key="trip"),
        lambda: _copy(_UPSERT),
        _upsert_polars,
        prepare=lambda: read("trips.parquet").write("tag://upserted", mode="replace"),
        fetch=lambda: read("tag://upserted").to_arrow(),
    ),
    "parquet_to_pandas": Task(
        lambda: read("trips.parquet").with_columns(fare="fare::double").to_pandas(),
        lambda: _DATABASE.sql(_FLOAT_FARES).df(),
        lambda: _scan("trips.parquet").cast({"fare": pl.Float64}).collect().to_pandas(),
    ),
    "parquet_map": Task(
        lambda: _save(read("changes.parquet").map(_add_speed)),
        lambda: _map_rows(_sql("from 'changes.parquet'")),
        lambda: _map_rows(pl.read_parquet("changes.parquet").to_arrow()),
    ),
    "write_csv": Task(
        lambda: _save(read("trips.parquet"), "a.csv"),
        lambda: _copy("from 'trips.parquet'", "a.csv", ""),
        lambda: _scan("trips.parquet").sink_csv(OUT / "a.csv"),
    ),
    "write_json": Task(
        lambda: _save(read("trips.parquet"), "a.jsonl"),
        lambda: _copy("from 'trips.parquet'", "a.jsonl", "(format json)"),
        lambda: _scan("trips.parquet").sink_ndjson(OUT / "a.jsonl"),
    ),
}
_OTHER_TASKS = {
    "frame": Task(
        lambda: _group(from_items(load_frame())),
        lambda: _DATABASE.from_df(load_frame()).query("t", _GROUP.format("t")).to_arrow_table(),
        lambda: _group_polars(pl.from_pandas(load_frame()).lazy()),
        prepare=load_frame,
    ),
    "column_function": _calling("twenty.csv", pd.read_csv),
    "column_function_parquet": _calling("twenty.parquet", pd.read_parquet),
    "excel": Task(
        lambda: _group(read("trips.xlsx")),
        None,
        limit=lambda: _group_polars(pl.from_pandas(pd.read_excel("trips.xlsx")).lazy()),
    ),
    "write_excel": Task(
        lambda: _save(read("changes.parquet").filter("trip < 200000"), "a.xlsx"),
        None,
        limit=lambda: (
            pl.read_parquet("changes.parquet")
            .filter(col("trip") < 200_000)
            .write_excel(OUT / "a.xlsx")
        ),
    ),
}
TASKS = _CSV_TASKS | _JSON_TASKS | _PARQUET_TASKS | _OTHER_TASKS
