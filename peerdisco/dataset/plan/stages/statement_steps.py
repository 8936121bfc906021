"""Lists the steps and functions that may run in one statement, and those that may use threads.

Anything that is not listed here keeps a query in stages. With several threads, rows reach a step in
an order that changes from run to run, so a step must be known not to depend on that order.
"""

import re
from collections.abc import Iterator, Sequence
from functools import lru_cache
from typing import NamedTuple

import pyarrow as pa

from peerdisco.dataflow.columns.nesting import types_within
from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node, walk
from peerdisco.dataset.plan.order import find_order_origin, has_order
from peerdisco.dataset.plan.partitions import Partition
from peerdisco.dataset.plan.python_steps import Limit, Read, Tabulate, Union
from peerdisco.dataset.plan.reshaping import Drop, Rename, Unnest
from peerdisco.dataset.plan.rules.wide_aggregates import (
    DISTINCT_COUNTS_MIN,
    has_many_distinct_counts,
)
from peerdisco.dataset.plan.sql_steps import (
    BY_PLACE,
    EVERY,
    FIRST,
    Aggregate,
    Arrange,
    Distinct,
    Filter,
    Project,
    Sort,
    SqlStep,
    Ties,
    Window,
    output_columns,
)
from peerdisco.dataset.plan.windows import Numbering
from peerdisco.dataset.sql.engine import planning_engine, quoted
from peerdisco.dataset.sql.expressions import (
    CACHED_MAX,
    function_names,
    names_a_column,
    parse_tree,
    tree_to_sql,
    walk_tree,
)
from peerdisco.dataset.sql.variances import VARIANCES
from peerdisco.dataset.tables.schemas import UNKNOWN, find_field, lowercase_names

STEPS = (
    *(Read, Filter, Project, Rename, Drop, Arrange, Unnest, Union, Join),
    *(Aggregate, Distinct, Window, Numbering, Sort, Partition, Limit),
)
CHOICES = ("min", "max", "median", "quantile", "quantile_cont", "quantile_disc")
"""These aggregates choose a value. Of equal values, such as 0.0 and -0.0, they take any."""
EXACT = (
    *("count", "count_star", "count_if", "countif", *CHOICES),
    *("bool_and", "bool_or", "bit_and", "bit_or", "bit_xor"),
)
"""The aggregates that return an equal value in any order of the rows."""
AVERAGES = ("avg", "mean")
SUMS = ("sum", *AVERAGES)
"""These aggregates are exact for integers and decimals, but not for floats."""
ROUNDING = (
    *VARIANCES,
    *("fsum", "kahan_sum", "favg", "product", "geomean", "skewness", "kurtosis"),
    *("corr", "covar_pop", "covar_samp", "regr_slope", "regr_intercept", "regr_r2"),
)
"""The aggregates whose last digits depend on the order for every type."""
SEQUENCES = ("first", "last", "any_value", "list", "array_agg", "string_agg")
"""The aggregates that need an `order by` or a window. Rows that tie in that order may swap."""
POSITIONS = (
    *("row_number", "rank", "dense_rank", "rank_dense", "percent_rank", "cume_dist", "ntile"),
    *("lag", "lead", "first_value", "last_value", "nth_value"),
)
"""The window functions that are exact, because a window step breaks all ties that they can see."""
_GROUPING_SETS = re.compile(r"unnest\(list_value\(\d+(, \d+){0,15}\)\)")


class Obstacle(Exception):
    """A query cannot run as one statement. The message is a clause that follows "because"."""


class Call(NamedTuple):
    """A call of an aggregate or a window function.

    Attributes:
        argument: For one of the `SUMS` or `CHOICES`, the SQL of the first argument.
        column: The name of that argument, if it is a plain column.
        has_order: Whether the arguments end with an `order by`.
    """

    function: str
    argument: str
    column: str
    has_order: bool


def is_table(node: Node) -> bool:
    """Return True if a node provides the rows of a source with their final types."""
    read = node.inputs[0] if isinstance(node.step, Tabulate) else node
    return isinstance(read.step, Read) and node.is_typed


def find_unlisted(root: Node) -> str:
    """Return why a plan, before optimization, has a step or a source that is not listed, or ""."""
    nodes = walk(root)
    reason = next(filter(None, map(_describe_unlisted, nodes)), "")
    has_parquet = any(node.is_plain_parquet for node in nodes)
    return reason or ("" if has_parquet else "it reads no Parquet files with their stored types")


def _describe_unlisted(node: Node) -> str:
    step = node.step
    if isinstance(step, Read):
        assert node.source is not None
        if step.draws:
            return f"it samples {node.source.name}"
        changing = f"the column types of {node.source.name} may change while it is read"
        return changing if step.guess else ""
    if not (type(step) in STEPS or is_table(node)):
        return f"it has the step '{step}'" if str(step) else "it has a Python step"
    if node.schema is None or UNKNOWN in node.schema.names:
        return "its column types are inferred while it runs"
    return _describe_unlisted_sql(node, step) if isinstance(step, SqlStep) else ""


def _describe_unlisted_sql(node: Node, step: SqlStep) -> str:
    if isinstance(step, Unnest):
        unnests_list = not pa.types.is_struct(find_field(node.inputs[0].schema, step.name).type)
    else:
        unnests_list = step.unnests and not _is_rollup(node)
    if unnests_list:
        return f"the step '{step}' unnests a list"
    if has_many_distinct_counts(step):
        return f"it has {DISTINCT_COUNTS_MIN} or more distinct counts"
    conditions = [step.where] if isinstance(step, Join) and step.where else []
    if any(term.is_random for term in (*step.expressions, *conditions)):
        return f"the step '{step}' uses random values"
    for call in list_calls(step):
        is_ordered = call.has_order or isinstance(step, Window)
        if call.function in SEQUENCES and not is_ordered:
            return f"the aggregate {call.function} has no order by"
        if call.function not in (*EXACT, *SUMS, *ROUNDING, *SEQUENCES, *POSITIONS):
            return f"it uses the aggregate {call.function}"
    return ""


def _is_rollup(node: Node) -> bool:
    """Return True for the step that repeats an aggregate's groups for a few grouping sets."""
    assert isinstance(node.step, SqlStep)
    lists = [term.text for term in node.step.expressions if term.unnests]
    is_short = all(map(_GROUPING_SETS.fullmatch, lists))
    return is_short and isinstance(node.inputs[0].step, Aggregate)


def list_calls(step: SqlStep) -> list[Call]:
    """Return the calls of aggregates and window functions in a step."""
    terms = step.expressions if isinstance(step, Aggregate | Window) else ()
    return [call for term in terms for call in _find_calls(term.text)]


@lru_cache(CACHED_MAX)
def _find_calls(text: str) -> list[Call]:
    calls = []
    for tree in walk_tree(parse_tree(text)):
        function = tree.get("function_name", "").lower()
        is_window = tree["class"] == "WINDOW"
        if not (is_window or function in function_names("aggregate")):
            continue
        if tree["schema"]:  # The argument of a call such as `x.max()` is not among its arguments.
            function = f"{tree['schema']}.{function}"
        sql = column = ""
        if function in (*SUMS, *CHOICES) and tree["arguments"]:
            argument = tree["arguments"][0]["expression"]
            column = argument["column_names"][0] if names_a_column(argument) else ""
            sql = quoted(column) if column else tree_to_sql(argument)
        orders = tree["arg_orders"] if is_window else tree["order_bys"]["orders"]
        calls.append(Call(function, sql, column, bool(orders)))
    return calls


def find_argument_types(step: SqlStep, functions: Sequence[str], rows: Node) -> list[pa.DataType]:
    """Return the argument type of each call of `functions` in a step, whose input is `rows`."""
    calls = [call for call in list_calls(step) if call.function in functions]
    if all(call.column for call in calls):
        return [find_field(rows.schema, call.column).type for call in calls]
    statement = f"SELECT {', '.join(call.argument or 'NULL' for call in calls)} FROM {FIRST}"
    return [
        pa.float64() if sql_type.id == "uhugeint" else field.type  # DuckDB adds these as floats.
        for field, sql_type in output_columns(planning_engine(), statement, rows.schema)
    ]


def is_exact_number(data_type: pa.DataType) -> bool:
    """Return True for a type whose sums have no rounding errors."""
    kinds = (pa.types.is_integer, pa.types.is_decimal, pa.types.is_boolean)
    return any(is_kind(data_type) for is_kind in kinds)


def check_types(node: Node) -> None:
    """Raise Obstacle if a bound step has values that change when stages pass them through Arrow."""
    step = node.step
    changed = [kind for kind in (node.schema or pa.schema([])).types if _changes_in_arrow(kind)]
    if isinstance(step, Aggregate):  # The stages pass on its partial results.
        kinds = find_argument_types(step, (*SUMS, *CHOICES), node.inputs[0])
        changed += filter(_has_intervals, kinds)
    if changed:
        raise Obstacle(f"the step '{step}' has tuples or intervals, which stages convert")


def _changes_in_arrow(data_type: pa.DataType) -> bool:
    """Return True for tuples, which gain field names, and for intervals within other types."""
    structs = filter(pa.types.is_struct, types_within(data_type))
    has_tuples = any(struct.get_field_index("element1") == 0 for struct in structs)
    return has_tuples or (pa.types.is_nested(data_type) and _has_intervals(data_type))


def _has_intervals(data_type: pa.DataType) -> bool:
    kinds = (pa.types.is_duration, pa.types.is_interval)
    return any(is_kind(inner) for inner in types_within(data_type) for is_kind in kinds)


def find_thread_obstacle(root: Node) -> str:
    """Return why a statement must use one thread, or "" if threads cannot change its result.

    `root` is the plan that `statements.py` has bound.
    """
    numbering = find_numbering_step(root)
    nodes = (node for node in walk(root) if node is not numbering)
    reasons = (reason for node in nodes for reason in _list_order_dependencies(node))
    if has_order(root) and isinstance(find_order_origin(root).step, Window):
        return "its rows keep the order of a window"
    return next(reasons, "")


def find_numbering_step(root: Node) -> Node | None:
    """Return the sort or `distinct` that breaks ties by the order of a query's only table, if any.

    DuckDB guarantees that `row_number() OVER ()` follows that order. One thread then reads the
    table, and all threads sort its rows, among which no ties remain.
    """
    nodes = walk(root)
    if any(len(node.inputs) > 1 for node in nodes):
        return None
    numbering = (n for n in nodes if isinstance(n.step, Sort | Distinct) and _counts_rows(n))
    return next((n for n in numbering if not find_order_origin(n.inputs[0]).inputs), None)


def _list_order_dependencies(node: Node) -> Iterator[str]:
    step = node.step
    if _counts_rows(node):
        yield f"the step '{step}' depends on the order of its input"
    if not isinstance(step, SqlStep):
        return
    for call in list_calls(step):
        if call.has_order or call.function not in (*EXACT, *SUMS, *POSITIONS):
            yield f"the result of {call.function} depends on the order of the rows"
    if not all(map(is_exact_number, find_argument_types(step, SUMS, node.inputs[0]))):
        yield "a sum or an average of floats depends on the order of the rows"
    if any(map(_has_equal_variants, _list_chosen_types(node, step))):
        yield f"the step '{step}' chooses among equal floats or intervals, such as 0.0 and -0.0"


def _list_chosen_types(node: Node, step: SqlStep) -> Iterator[pa.DataType]:
    """Yield the types of the values of which a step takes any one, if several are equal."""
    rows = node.inputs[-1]
    assert rows.schema is not None
    origin = find_order_origin(rows).step
    if isinstance(origin, Aggregate) and not origin.keys and isinstance(step, Aggregate):
        return  # A scalar subquery aggregates this single row.
    yield from find_argument_types(step, CHOICES, rows)
    if isinstance(step, Aggregate):
        yield from (find_field(rows.schema, key).type for key in step.keys)
    elif isinstance(step, Sort):  # `WholeSort` orders the signs of flat floats.
        yield from filter(pa.types.is_nested, rows.schema.types)
    elif isinstance(step, Distinct) or getattr(step, "ties", None) or getattr(step, "asof", None):
        yield from rows.schema.types


def _has_equal_variants(data_type: pa.DataType) -> bool:
    """Return True if equal values of a type can differ, as one day and 24 hours do."""
    return _has_intervals(data_type) or any(map(pa.types.is_floating, types_within(data_type)))


def _counts_rows(node: Node) -> bool:
    """Return True if a step uses the positions of its input rows, and no sort has fixed them."""
    step = node.step
    if isinstance(step, Limit):
        return not isinstance(find_order_origin(node.inputs[0]).step, Sort | Limit)
    if isinstance(step, Sort):
        return BY_PLACE in step.order
    if isinstance(step, Distinct):
        has_only_keys = step.keys == EVERY or node.inputs[0].names <= lowercase_names(step.keys)
        return not (has_only_keys or step.ties is Ties.BY_VALUES)
    return isinstance(step, Window) and step.ties is Ties.BY_PLACE
