"""The public function `query`."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from string.templatelib import Template
from typing import Any

import pyarrow as pa

from peerdisco.client.resolve import Peer
from peerdisco.client.tracebacks import with_short_traceback
from peerdisco.dataset.building import STEPS_MAX
from peerdisco.dataset.creating import from_items
from peerdisco.dataset.dataset import Dataset
from peerdisco.dataset.plan.checks.doubts import (
    check_doubts,
    list_undecided_outputs,
    without_doubts,
)
from peerdisco.dataset.plan.nodes import Node
from peerdisco.dataset.plan.query_root import mark_query
from peerdisco.dataset.planner_bugs import reporting_planner_bugs
from peerdisco.dataset.query.catalog import Catalog, is_frame, may_be_table
from peerdisco.dataset.query.grammar import refuse
from peerdisco.dataset.query.parsing import SPLIT_IT, TOO_DEEP
from peerdisco.dataset.query.script import Answer, Script, parse_script
from peerdisco.dataset.query.summaries import build_summary
from peerdisco.dataset.query.tables import bind_script
from peerdisco.dataset.query.translation import translate
from peerdisco.dataset.query.used_columns import plan_on_used_columns
from peerdisco.dataset.sql.expressions import Sql
from peerdisco.dataset.sql.templates import split_template
from peerdisco.dataset.tables.schemas import visible_names
from peerdisco.errors import BadQuery


@with_short_traceback
def query(text: str | Template, /, *, peer: Peer = None, **arguments: Any) -> Dataset:
    """Create a dataset from a SQL query in DuckDB's dialect.

    The query is checked immediately, and runs when you call an action such as `collect`. It can
    also name files and tags, as in `from 'tag://orders'` or `from read_csv('a.txt', delim=';')`.
    `now()` and `current_date` return the time of this call in UTC, or in a run its `run_time()`.
    A run in another time zone must pass its date as a parameter instead of using `current_date`.

    Args:
        text: One SELECT statement, which may follow CREATE VIEW statements. SUMMARIZE, DESCRIBE
            and SHOW TABLES are accepted too. In a template string, a dataset or a data frame is a
            table, and any other value is a parameter.
        peer: The cluster to use. By default, it is the cluster of the tables. See `connect`.
        arguments: An argument that the query names in FROM is a table: a dataset, or anything that
            `from_items` accepts, such as a data frame. `shop.orders` is the entry `orders` of a
            mapping passed as `shop`, or else the tag `shop:orders`. An argument that the query
            names as `$name` is a parameter, and is never interpreted as SQL.

    Returns:
        A lazy dataset with the rows of the query.

    Raises:
        BadQuery: If the query is invalid or unsupported, or if a table is the result of a Python
            function that has neither `schema=` nor `persist()`.

    Example:
        >>> import peerdisco
        >>> orders = peerdisco.from_items([{"city": "Oslo", "amount": n} for n in (1, 3, 4)])
        >>> text = "select city, sum(amount) as total from orders where amount > $low group by city"
        >>> peerdisco.query(text, orders=orders, low=2).take(5)
        [{'city': 'Oslo', 'total': 7}]
        >>> low = 3
        >>> peerdisco.query(t"select amount from {orders} where amount > {low}").take(5)
        [{'amount': 4}]
    """
    if isinstance(text, Template):
        text, fields = split_template(text, arguments, is_frame)
        arguments |= fields
    if not isinstance(text, str):
        raise TypeError(f"query takes SQL as a string; got {text!r:.100}")
    script = parse_script(text)
    parameters = {
        name: value
        for name, value in arguments.items()
        if name in script.parameters and not isinstance(value, Dataset)
    }
    tables = {
        name: value
        for name, value in arguments.items()
        if name not in parameters and may_be_table(value)
    }
    return build_query(script, Sql(text, parameters), tables, peer)


@reporting_planner_bugs()
def build_query(script: Script, source: Sql, tables: Mapping[str, Any], peer: Peer) -> Dataset:
    """Like `query`, but with separate namespaces for tables and parameters."""
    _check_parameters(script, source)
    catalog = Catalog(tables, source.values, peer)
    if script.answer is Answer.TABLES:
        return _as_dataset({"name": catalog.list_tables(script)}, catalog.peer)
    try:
        if script.answer is Answer.COLUMNS:
            names, types = zip(*bind_script(script, catalog)[1], strict=True)
            return _as_dataset({"column_name": names, "column_type": types}, catalog.peer)
        if script.answer is Answer.SUMMARY:
            node = _plan_summary(script, source, catalog)
        else:
            node = plan_on_used_columns(
                script, catalog, lambda: translate(source, *bind_script(script, catalog))
            )
    except RecursionError:
        raise BadQuery(TOO_DEEP) from None
    if node.depth >= STEPS_MAX:
        refuse(f"a chain of {STEPS_MAX} or more steps", SPLIT_IT)
    # A marked copy of a dataset's own node would compute that dataset a second time.
    return Dataset(node if catalog.is_passed(node) else mark_query(node, source.text), catalog.peer)


def _plan_summary(script: Script, source: Sql, catalog: Catalog) -> Node:
    """Return the plan of SUMMARIZE."""
    assert script.query is not None
    found, columns = bind_script(script, catalog)
    rows = translate(source, found, columns)
    titles = visible_names(rows.schema)
    if script.parameters:  # DuckDB's names for expressions would show their values.
        columns = [old._replace(name=name) for old, name in zip(columns, titles, strict=True)]
    check_doubts(rows, ())
    undecided = list_undecided_outputs(rows)
    positions = [number for number, name in enumerate(titles) if name.lower() in undecided]
    summary = replace(script, query=build_summary(script.query, columns, positions))
    return without_doubts(translate(source, *bind_script(summary, catalog)))


def _as_dataset(columns: Mapping[str, Sequence[str]], peer: Peer) -> Dataset:
    arrays = {name: pa.array(values, pa.string()) for name, values in columns.items()}
    return from_items(pa.table(arrays), tasks=1, peer=peer)


def _check_parameters(script: Script, source: Sql) -> None:
    for name in script.parameters:
        if name.isdigit():
            refuse("positional parameters such as ? and $1", "give each a name, as in $day")
        if name not in source.values:
            raise BadQuery(f"the query needs a value for ${name}: pass the parameter {name}=...")
