"""`call`, which defines a column by a Python function, and the planning of `with_columns`."""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from itertools import groupby
from typing import Any, Unpack

from peerdisco.client.errors import BadJob
from peerdisco.client.submitting.stages import accepts, check_resources
from peerdisco.client.tracebacks import with_short_traceback
from peerdisco.dataset.arguments import (
    RESOURCES,
    BatchOptions,
    Names,
    Result,
    check_column_names,
    constants_to_sql,
    declare_parallel,
)
from peerdisco.dataset.building import add_schema_step, add_step, check_depth, has_known_schema
from peerdisco.dataset.plan.nodes import Node, walk
from peerdisco.dataset.plan.python_steps import ColumnFunction
from peerdisco.dataset.plan.windows import plan_projection
from peerdisco.dataset.sources.declared import declared_schema
from peerdisco.dataset.tables.schemas import lowercase_names
from peerdisco.dataset.terms import Terms
from peerdisco.errors import BadQuery
from peerdisco.spec.calls.call_options import CALL_OPTIONS
from peerdisco.spec.job_options import BadOption
from peerdisco.spec.option_checks import check_not_async


@dataclass(frozen=True)
class ColumnCall:
    """A function and the names of its input columns, as returned by `call`."""

    function: Callable[..., Any]
    columns: tuple[str, ...]
    type: Any
    options: Mapping[str, Any]

    def __repr__(self) -> str:
        return "a call(...), which only with_columns accepts"


@with_short_traceback
def call(
    function: Callable[..., Any],
    /,
    *columns: Names,
    type: Any = None,  # noqa: A002 - Users expect this name.
    **resources: Unpack[BatchOptions],
) -> ColumnCall:
    """Define a new column for `Dataset.with_columns` by a Python function of other columns.

    Only the named columns are converted to Python values, so this is much faster than `map` on a
    wide table. All other columns keep their types.

    Args:
        function: Takes one value from each of the columns, and returns the new value. A null
            arrives as None. The function may be a `per_process` object.
        columns: The names of the input columns, in the order of the function's arguments.
        type: The type of the new column, as in the `schema` of `read`. By default, it is inferred
            from the results while the query runs.
        resources: `cpus`, `gpus`, `memory`, `labels`, `parallel`, `task_rows` and `call_timeout`,
            as in `Dataset.map`.

    Returns:
        A definition to pass to `with_columns`.

    Example:
        >>> import peerdisco
        >>> shops = peerdisco.from_items([{"id": 1, "city": "oslo"}])
        >>> shops.with_columns(city=peerdisco.call(str.title, "city")).take(1)
        [{'id': 1, 'city': 'Oslo'}]
    """
    names = check_column_names("call", *columns)
    if not callable(function) or not accepts(function, names):
        raise TypeError(
            f"call needs a function that takes one argument for each of the columns "
            f"{', '.join(names)}; got {function!r:.100}"
        )
    for name in sorted(resources.keys() - BatchOptions.__optional_keys__):
        hint = ": for call limits, use map" if name in (*CALL_OPTIONS, "batch_size") else ""
        raise TypeError(f"call has no argument {name!r}{hint}")
    return ColumnCall(function, names, type, resources)


def plan_columns(rows: Node, columns: Mapping[str, Result | ColumnCall]) -> Node:
    """Return a plan that adds or replaces columns, each of which may use the earlier new ones."""
    original = rows
    replaced: set[str] = set()
    for group in _group_expressions(columns):
        before = rows
        name, definition = next(iter(group.items()))
        if isinstance(definition, ColumnCall):
            rows = _plan_call(rows, name, definition)
        else:
            results = Terms(rows).resolve_results(constants_to_sql(group))
            rows = plan_projection(check_depth(rows), results, keeps_others=True)
        if replaced:
            _check_reads(set(walk(rows)).difference(walk(before)), replaced)
        names = lowercase_names(group)
        replaced |= names & original.names if has_known_schema(original) else names
    return rows


def _group_expressions(columns: Mapping[str, Any]) -> Iterator[dict[str, Any]]:
    """Yield each call on its own, and consecutive SQL expressions together."""
    for _, group in groupby(columns, lambda name: isinstance(columns[name], ColumnCall) and name):
        yield {name: columns[name] for name in group}


def _check_reads(nodes: Iterable[Node], replaced: Collection[str]) -> None:
    """Raise BadQuery if a step would see a column's new values, where SQL alone sees the old."""
    reads = (name for node in nodes for name in node.step.reads(0))
    for name in sorted(name for name in reads if name.lower() in replaced):
        raise BadQuery(
            f"with_columns both defines and uses {name!r} beside a Python function, so it is "
            "unclear whether the old or the new values are meant. Use one with_columns after the "
            "other"
        )


def _plan_call(rows: Node, name: str, definition: ColumnCall) -> Node:
    data_type = None
    if definition.type is not None:
        (data_type,) = declared_schema({name: definition.type}).types
    step = ColumnFunction("with_columns", definition.function, name, definition.columns, data_type)
    if has_known_schema(rows):
        step.find_inputs(rows.schema)
    options = definition.options
    resources = {
        key: options[key] for key in options if key in RESOURCES and options[key] is not None
    }
    try:
        check_not_async("call", step.function)
        check_resources(resources)
    except BadOption as error:
        raise BadJob(str(error)) from None
    node = add_step(declare_parallel(step, options, has_limits=False), rows, resources=resources)
    return node if node.is_typed else add_schema_step(node, None)
