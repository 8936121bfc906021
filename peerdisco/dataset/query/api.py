"""The public function `query`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from peerdisco.client.resolve import Peer
from peerdisco.dataflow.columns import is_table
from peerdisco.dataset.dataset import STEPS_MAX, Dataset
from peerdisco.dataset.query.grammar import refuse
from peerdisco.dataset.query.statements import parameter_names, parse_statement
from peerdisco.dataset.query.tables import Tables
from peerdisco.dataset.query.translation import translate
from peerdisco.dataset.sql.expressions import Sql, Tree
from peerdisco.errors import BadQuery

_SPLIT_IT = "split the query, and call persist() on its first part"


def query(text: str, /, *, peer: Peer = None, **arguments: Any) -> Dataset:
    """Create a dataset from a SQL query in DuckDB's dialect.

    The query is checked immediately, and runs when you call an action such as `collect`. It can
    also name files and tags, as in `from 'tag://orders'`.

    Args:
        text: One SELECT statement.
        peer: The cluster to use. By default, it is the cluster of the tables. See `connect`.
        arguments: Each dataset is a table of that name. Any other value is the value of a `$name`
            parameter, and is never interpreted as SQL.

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
    """
    if not isinstance(text, str):
        raise TypeError(f"query takes SQL as a string; got {text!r:.100}")
    datasets = {name: value for name, value in arguments.items() if isinstance(value, Dataset)}
    parameters = {name: value for name, value in arguments.items() if name not in datasets}
    for name, value in parameters.items():
        if is_table(value):
            raise TypeError(f"a table must be a dataset: pass {name}=peerdisco.from_items(...)")
    return build_query(Sql(text, parameters), datasets, peer)


def build_query(source: Sql, datasets: Mapping[str, Dataset], peer: Peer) -> Dataset:
    """Like `query`, but with separate namespaces for tables and parameters."""
    try:
        statement = parse_statement(source.text)
        _check_parameters(statement, source)
        tables = Tables(statement, datasets, peer)
        node = translate(statement, source, tables)
    except RecursionError:
        raise BadQuery(f"the query is nested too deeply: {_SPLIT_IT}") from None
    if node.depth >= STEPS_MAX:
        refuse(f"a chain of {STEPS_MAX} or more steps", _SPLIT_IT)
    return Dataset(node, tables.peer)


def _check_parameters(statement: Tree, source: Sql) -> None:
    for name in parameter_names(statement):
        if name.isdigit():
            refuse("positional parameters such as ? and $1", "give each a name, as in $day")
        if name not in source.values:
            raise BadQuery(f"the query needs a value for ${name}: pass the parameter {name}=...")
