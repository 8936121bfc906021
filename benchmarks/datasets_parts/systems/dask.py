"""The dataset workloads on Dask DataFrame, with two worker processes on this machine.

The queries use the same plans as `queries.py`. Column selections and filters are passed to the
Parquet reader. Decimals are converted to floats, since pandas would group them as Python objects.
The small side of a join is put into one partition, as Dask's guide advises to avoid a shuffle.
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from datetime import date
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Any

import dask.dataframe as dd
import pandas as pd
import pyarrow as pa
from common_parts.clusters import dask_cluster
from common_parts.session import Work
from datasets_parts.data import cells
from pyarrow.parquet import read_schema

type Read = Callable[..., dd.DataFrame]


@contextmanager
def session(data: Path) -> Iterator[Mapping[str, Work]]:
    """Start this system, and yield its workloads by name for `common_parts.session`."""

    def answer(query: Callable[[Read], pd.DataFrame]) -> list[Any]:
        return cells(query(partial(_read, data)).itertuples(index=False))

    with dask_cluster():
        yield {query.__name__: partial(answer, query) for query in (q1, q3, q5, q6, q10, q18)}


def _read(data: Path, table: str, columns: str, *filters: tuple[str, str, Any]) -> dd.DataFrame:
    path = data / f"{table}.parquet"
    stored = read_schema(path)
    # Arrow cannot filter string views, which the files' schema specifies.
    fields = (
        field.with_type(pa.large_string()) if field.type == pa.string_view() else field
        for field in stored
    )
    rows = dd.read_parquet(
        path,
        dataset={"schema": pa.schema(fields)},
        columns=columns.split(),
        filters=list(filters) or None,
        arrow_to_pandas={"types_mapper": pd.ArrowDtype},
    )
    return rows.map_partitions(_to_numpy_types, meta=_to_numpy_types(dd.utils.make_meta(rows)))


def _to_numpy_types(rows: pd.DataFrame) -> pd.DataFrame:
    table = pa.Table.from_pandas(rows, preserve_index=False)
    fields = (
        field.with_type(pa.float64()) if pa.types.is_decimal(field.type) else field
        for field in table.schema
    )
    return table.cast(pa.schema(fields)).to_pandas(date_as_object=False)


def _join(rows: dd.DataFrame, small: dd.DataFrame, **keys: str) -> dd.DataFrame:
    return rows.merge(small.repartition(npartitions=1), left_on=[*keys], right_on=[*keys.values()])


def _between(column: str, first: object, last: object) -> list[tuple[str, str, Any]]:
    return [(column, ">=", first), (column, "<=", last)]


def _with_net(items: dd.DataFrame) -> dd.DataFrame:
    return items.assign(net=items.l_extendedprice * (1 - items.l_discount))


def q1(read: Read) -> pd.DataFrame:
    columns = "l_returnflag l_linestatus l_quantity l_extendedprice l_discount l_tax"
    items = _with_net(read("lineitem", columns, ("l_shipdate", "<=", date(1998, 9, 2))))
    items["charge"] = items.net * (1 + items.l_tax)
    sums = items.groupby(["l_returnflag", "l_linestatus"]).agg(
        quantity=("l_quantity", "sum"),
        price=("l_extendedprice", "sum"),
        net=("net", "sum"),
        charge=("charge", "sum"),
        mean_quantity=("l_quantity", "mean"),
        mean_price=("l_extendedprice", "mean"),
        mean_discount=("l_discount", "mean"),
        n=("l_quantity", "count"),
    )
    return sums.compute().sort_index().reset_index()


def q3(read: Read) -> pd.DataFrame:
    day = date(1995, 3, 15)
    columns = "o_orderkey o_custkey o_orderdate o_shippriority"
    customers = read("customer", "c_custkey", ("c_mktsegment", "==", "BUILDING"))
    orders = read("orders", columns, ("o_orderdate", "<", day))
    orders = _join(orders, customers, o_custkey="c_custkey")
    items = read("lineitem", "l_orderkey l_extendedprice l_discount", ("l_shipdate", ">", day))
    items = _with_net(_join(items, orders, l_orderkey="o_orderkey"))
    sums = items.groupby(["l_orderkey", "o_orderdate", "o_shippriority"]).net.sum()
    return sums.nlargest(10).compute().reset_index()


def q5(read: Read) -> pd.DataFrame:
    regions = read("region", "r_regionkey", ("r_name", "==", "ASIA"))
    nations = read("nation", "n_nationkey n_name n_regionkey")
    nations = _join(nations, regions, n_regionkey="r_regionkey")
    customers = _join(read("customer", "c_custkey c_nationkey"), nations, c_nationkey="n_nationkey")
    year = _between("o_orderdate", date(1994, 1, 1), date(1994, 12, 31))
    orders = _join(read("orders", "o_orderkey o_custkey", *year), customers, o_custkey="c_custkey")
    items = read("lineitem", "l_orderkey l_suppkey l_extendedprice l_discount")
    items = _join(items, orders, l_orderkey="o_orderkey")
    suppliers = read("supplier", "s_suppkey s_nationkey")
    items = _with_net(_join(items, suppliers, l_suppkey="s_suppkey", c_nationkey="s_nationkey"))
    return items.groupby("n_name").net.sum().compute().sort_values(ascending=False).reset_index()


def q6(read: Read) -> pd.DataFrame:
    items = read(
        "lineitem",
        "l_extendedprice l_discount",
        *_between("l_shipdate", date(1994, 1, 1), date(1994, 12, 31)),
        *_between("l_discount", Decimal("0.05"), Decimal("0.07")),
        ("l_quantity", "<", Decimal(24)),
    )
    return pd.DataFrame([(items.l_extendedprice * items.l_discount).sum().compute()])


def q10(read: Read) -> pd.DataFrame:
    quarter = _between("o_orderdate", date(1993, 10, 1), date(1993, 12, 31))
    items = read("lineitem", "l_orderkey l_extendedprice l_discount", ("l_returnflag", "==", "R"))
    items = _join(items, read("orders", "o_orderkey o_custkey", *quarter), l_orderkey="o_orderkey")
    losses = _with_net(items).groupby("o_custkey").net.sum().reset_index()
    rows = read("customer", "c_custkey c_name c_acctbal c_nationkey c_address c_phone c_comment")
    rows = _join(rows, losses, c_custkey="o_custkey")
    rows = _join(rows, read("nation", "n_nationkey n_name"), c_nationkey="n_nationkey")
    columns = "c_custkey c_name net c_acctbal n_name c_address c_phone c_comment"
    return rows.nlargest(20, "net").compute()[columns.split()]


def q18(read: Read) -> pd.DataFrame:
    items = read("lineitem", "l_orderkey l_quantity")
    sums = items.groupby("l_orderkey").l_quantity.sum().reset_index()
    orders = read("orders", "o_orderkey o_custkey o_orderdate o_totalprice")
    orders = _join(orders, sums[sums.l_quantity > 300], o_orderkey="l_orderkey")
    rows = _join(read("customer", "c_custkey c_name"), orders, c_custkey="o_custkey").compute()
    rows = rows.sort_values(["o_totalprice", "o_orderdate"], ascending=[False, True]).head(100)
    return rows[["c_name", "c_custkey", "o_orderkey", "o_orderdate", "o_totalprice", "l_quantity"]]
