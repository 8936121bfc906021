"""Error hints that map pandas, Polars, Spark and Ray names to their dataset equivalents."""

import json
from collections.abc import Callable, Mapping
from functools import wraps
from typing import NoReturn

from peerdisco.client.warnings import did_you_mean
from peerdisco.dataset.plan.checks.hints import ALIAS

DATASET_HINTS = {
    "first display glimpse preview": "use show() or head()",
    "take_all fetchall": "use list(ds.collect())",
    "fetchone item": "use take(1)[0]",
    "tail": 'use sort("t desc").take(10)',
    "slice offset": "use limit(10, offset=20)",
    "top_k nlargest nsmallest": 'use sort("x desc").limit(10)',
    "with_column assign add_column mutate select_expr": 'use with_columns(total="price * amount")',
    "with_column_renamed with_columns_renamed rename_columns": 'use rename(new="old")',
    "select_columns": 'use select("a", "b")',
    "drop_columns exclude": 'use drop("a", "b")',
    "astype cast": 'use with_columns(x="x::double")',
    "where query loc iloc": 'use filter("x > 1")',
    "groupby": 'use group_by("shop").agg(total="sum(amount)")',
    "aggregate sum mean min max std median": 'use agg(total="sum(amount)")',
    "reduce_by_key group_by_key": 'use group_by("word").agg(total="sum(n)"), or its map_groups',
    "value_counts": 'use group_by("shop").count()',
    "nunique n_unique": 'use agg(n="count(distinct x)"), or describe()',
    "pivot_table crosstab unstack": 'use pivot("month", "sum(amount)", group_by="shop")',
    "fillna fill_null na": 'use with_columns(x="coalesce(x, 0)")',
    "dropna drop_nulls drop_null": 'use filter("x is not null and y is not null")',
    "explode": 'use unnest("items")',
    "drop_duplicates unique": 'use distinct(), or distinct("url", keep="fetched desc")',
    "sort_values order_by": 'use sort("n desc", "name")',
    "merge": 'use join(other, on="id")',
    "cross_join": 'use join(other, how="cross")',
    "join_asof merge_asof": 'use join(other, on="id", asof="t")',
    "join_where": 'use join(other, on="id", where="t < t_r", suffix="_r")',
    "concat append vstack union_all union_by_name": "use union(other)",
    "rank cumsum cum_sum shift diff rolling over with_row_index": "use a window, as in "
    'with_columns(total="sum(x) over (partition by shop order by t)")',
    "apply map_rows rdd": "use map(function)",
    "map_partitions map_in_pandas": 'use map_batches(function, format="pandas")',
    "random_split train_test_split": "use split(0.8, 0.2, seed=1)",
    "random_sample": "use sample(0.1, seed=1)",
    "shuffle random_shuffle": 'use sort("random()")',
    "compute df to_df fetchdf": "use to_pandas()",
    "pl": "use to_polars()",
    "arrow to_arrow_table": "use to_arrow()",
    "to_numpy to_dict to_list values plot hist style": "call it on the result of to_pandas()",
    "lazy": "a dataset is already lazy",
    "reset_index set_index index": "a dataset has no index",
    "isna isnull null_count": "describe() counts the nulls of each column",
    "corr quantile": 'use agg(r="corr(x, y)", q="quantile_cont(x, 0.9)")',
    "melt stack": 'use unpivot("jan", "feb"), or unpivot(keep="shop")',
    "resample group_by_dynamic": "use group_by(month=\"date_trunc('month', t)\")",
    "sql create_or_replace_temp_view": 'use peerdisco.query("select * from t", t=ds)',
    "iterrows iter_rows to_dicts to_pylist": "iterate over collect()",
    "batches iter_batches iter_slices": 'use collect().batches(1024, "numpy")',
    "to_csv write_csv sink_csv to_parquet write_parquet sink_parquet to_json save": "use "
    'write("tag://name"), or write("file.csv")',
    "to_excel write_excel": 'use write("report.xlsx")',
    "to_sql write_database jdbc": 'use write_sql("table", secret("NAME"))',
    "dtypes print_schema collect_schema": "use schema",
    "info": "use describe() or summary()",
    "shape height": "use count() and columns",
    "cache materialize": "use persist(), or pass cache=True to an action",
    "coalesce": "use repartition(n)",
}
GROUPS_HINTS = {
    "size len": 'use count(), or agg(n="count(*)")',
    "aggregate sum mean avg min max std median nunique": 'use agg(total="sum(amount)")',
    "apply apply_in_pandas": 'use map_groups(function, format="pandas")',
    "pivot": 'use pivot("month", "sum(amount)", group_by="shop") on the dataset',
    "head first last": 'use distinct("key", keep="t desc"), or '
    'filter("row_number() over (partition by key order by t) <= 3"), on the dataset',
    "transform rank cumsum shift": "use a window on the dataset, as in "
    'with_columns(total="sum(x) over (partition by shop order by t)")',
}
ROWS_HINTS = {
    "filter select with_columns group_by sort join limit distinct write describe summary": "these "
    "rows are already computed. Call the method on the dataset, where limit(n) replaces head(n)",
    "collect": "these rows are already computed. Use them directly, or call to_pandas()",
    "columns": "use schema.names",
    "shape height count": "use len(rows)",
    "df to_df fetchdf": "use to_pandas()",
    "fetchall to_dicts to_list to_pylist": "use list(rows)",
}
ARGUMENT_HINTS = {
    "columns labels axis subset by": "pass the column names as positional arguments",
    "frac weights": "pass the fraction by position, as in sample(0.1) or split(0.8, 0.2)",
    "n": 'for a number of rows, use sort("random()").limit(n)',
    "random_state": "use seed=",
    "ascending": 'write the direction in SQL, as in sort("x desc")',
    "suffixes lsuffix rsuffix": 'use suffix="_r", which applies to the right side',
    "inplace": "a dataset never changes: use the new dataset that the method returns",
}
"""Hints for other libraries' arguments. Lookups ignore underscores and letter case."""
_RESHAPING_ARGUMENTS = (
    *("index", "columns", "values", "aggfunc", "aggregate_function", "fill_value", "on_columns"),
    *("id_vars", "value_vars", "var_name", "value_name", "variable_name"),
)


def refuse_attribute(owner: object, name: str, hints: Mapping[str, str], fallback: str) -> NoReturn:
    """Raise AttributeError for an unknown attribute, with a hint about what to use instead.

    `fallback` is appended to the message if there is no hint. It replaces a suggested name.
    """
    advice = "" if name.startswith("_") else _find_hint(name, hints)
    public = [attribute for attribute in dir(type(owner)) if not attribute.startswith("_")]
    hint = f": {advice}" if advice else fallback or did_you_mean(name, public)
    raise AttributeError(f"{type(owner).__name__} has no {name!r}{hint}")


def with_argument_hints[**P, T](method: Callable[P, T]) -> Callable[P, T]:
    """Decorate a method to give a hint if it receives a keyword from another library's API.

    The hint is part of the TypeError.
    """

    @wraps(method)
    def checked(*arguments: P.args, **named: P.kwargs) -> T:
        for name in named:
            hint = _find_hint(name, ARGUMENT_HINTS)
            if hint:
                raise TypeError(f"{method.__name__} has no argument {name!r}: {hint}")
        return method(*arguments, **named)

    return checked


def with_usage_hint[**P, T](example: str) -> Callable[[Callable[P, T]], Callable[P, T]]:
    """Decorate `pivot` or `unpivot` to show an example if it is called as in pandas or Polars."""

    def decorate(method: Callable[P, T]) -> Callable[P, T]:
        @wraps(method)
        def checked(*arguments: P.args, **named: P.kwargs) -> T:
            for name in filter(named.__contains__, _RESHAPING_ARGUMENTS):
                own = method.__name__
                raise TypeError(f"{own} has no argument {name!r}: use {own}({example})")
            return method(*arguments, **named)

        return checked

    return decorate


def with_keyword_hint[**P, T](example: str) -> Callable[[Callable[P, T]], Callable[P, T]]:
    """Decorate a method that takes only named columns, to give a hint for a positional argument.

    The hint shows the user's own expression as a keyword if possible, and otherwise `example`.
    """

    def decorate(method: Callable[P, T]) -> Callable[P, T]:
        @wraps(method)
        def checked(*arguments: P.args, **named: P.kwargs) -> T:
            if len(arguments) > 1:
                name = method.__name__
                raise TypeError(
                    f"{name} takes no positional arguments. Name each result with a keyword, and "
                    f"write it in SQL, as in {name}({_as_keyword(arguments[1]) or example})"
                )
            return method(*arguments, **named)

        return checked

    return decorate


def _as_keyword(argument: object) -> str:
    """Rewrite a string such as `sum(x) as total` as a keyword argument, or else return ""."""
    alias = ALIAS.fullmatch(argument.strip()) if isinstance(argument, str) else None
    return f"{alias['name']}={json.dumps(alias['value'], ensure_ascii=False)}" if alias else ""


def _find_hint(name: str, hints: Mapping[str, str]) -> str:
    plain = name.replace("_", "").lower()
    return next(
        (hint for names, hint in hints.items() if plain in names.replace("_", "").split()), ""
    )
