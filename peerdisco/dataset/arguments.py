"""Validation of the arguments of `Dataset` methods."""

import datetime as dt
import math
import operator
import secrets
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from decimal import Decimal
from functools import partial
from itertools import accumulate, pairwise
from numbers import Number, Real
from typing import Any, Literal, TypedDict

import numpy as np

from peerdisco.client.errors import BadJob
from peerdisco.client.steps.current import Parts, Steps
from peerdisco.client.submitting.stages import accepts
from peerdisco.client.warnings import warn
from peerdisco.dataset.plan.dividing import Parallel
from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node, walk
from peerdisco.dataset.plan.python_steps import DRAW_BITS, Draw, Function
from peerdisco.dataset.sql.expressions import Expression, Sql, SqlSource, column, expression
from peerdisco.dataset.tables.batches import FORMATS
from peerdisco.dataset.tables.schemas import lowercase_names
from peerdisco.errors import BadQuery
from peerdisco.spec.table_changes import UPSERT

type Format = Literal["arrow", "pandas", "polars", "numpy", "rows"]
type Names = str | Sequence[str]
"""A column name, or a list of column names."""
Result = SqlSource | float | Decimal | bytes | dt.date | dt.time | dt.timedelta | None
"""The definition of a new column: a SQL expression, or a constant other than a string."""

JOINS = ("inner", "left", "right", "full", "semi", "anti", "cross")
_OTHER_JOINS = {
    **{f"{how}outer": how for how in ("left", "right", "full")},
    **{f"left{how}": how for how in ("semi", "anti")},
    "outer": "full",
}
_CONSTANTS = (Number, bytes, dt.date, dt.time, dt.timedelta)

CALL_TIMEOUT_S_MAX = 1_000_000


class Resources(TypedDict, total=False):
    """What each task of a Python function needs, as in `Stage`."""

    cpus: int | None
    gpus: float | None
    memory: int | str | None
    labels: str | Collection[str] | None


class BatchOptions(Resources, total=False):
    """The options of `map_batches` and `call`."""

    parallel: bool | None
    task_rows: int | None
    call_timeout: float | None


class RowOptions(BatchOptions, total=False):
    """The options of a function that is called for each row."""

    concurrency: int | None
    rate: str | None
    remember: str | None
    max_calls: int | None
    accept_remembered: bool | Literal["pay_again"] | None
    wait_for_remembered: bool | None


class MapRowOptions(RowOptions, total=False):
    """The options of `Dataset.map`."""

    batch_size: int | None


RESOURCES = Resources.__optional_keys__


def flatten_arguments(arguments: Iterable[Any]) -> tuple[Any, ...]:
    """Flatten one level of lists and tuples, so that `f("a", ["b"])` means `f("a", "b")`."""
    lists = (value if isinstance(value, list | tuple) else [value] for value in arguments)
    return tuple(item for items in lists for item in items)


def check_column_names(method: str, *arguments: Names) -> tuple[str, ...]:
    """Validate the column names that were passed to `method`, and return them as a tuple.

    Raises:
        TypeError: If there are no names.
        BadQuery: If a name is repeated.
    """
    names = flatten_arguments(arguments)
    if not names:
        raise TypeError(f"{method} needs at least one column")
    if len(lowercase_names(column(name).shown for name in names)) < len(names):
        raise BadQuery(f"{method} names a column twice: {', '.join(names)}")
    return names


def constants_to_sql(results: Mapping[str, Any]) -> dict[str, str | Sql]:
    """Convert the constants among column definitions to SQL expressions.

    Raises TypeError if a definition is a Python function.
    """
    expressions = {}
    for name, definition in results.items():
        if any(
            callable(getattr(part, "function", part)) for part in flatten_arguments([definition])
        ):
            raise TypeError(
                f"{name}= takes SQL, such as 'price * 2'. For a Python function, use "
                f'with_columns({name}=peerdisco.call(function, "price"))'
            )
        value = definition.item() if isinstance(definition, np.number | np.bool_) else definition
        is_constant = value is None or isinstance(value, _CONSTANTS)
        expressions[name] = Sql("$constant", {"constant": value}) if is_constant else value
    return expressions


def check_integer(name: str, value: int, least: int) -> int:
    """Return `value` as an int, raising ValueError if it is less than `least`."""
    count = operator.index(value)
    if count < least:
        raise ValueError(f"{name} must be {least} or more; got {value}")
    return count


def check_stacking(stack_vectors: object, batch_format: str) -> bool | None:
    """Validate the `stack_vectors` argument of a batch function."""
    if stack_vectors is None:
        return None
    if not isinstance(stack_vectors, bool):
        raise TypeError(f"stack_vectors must be True or False; got {stack_vectors!r:.100}")
    if batch_format != "numpy":
        raise ValueError(f"stack_vectors needs format='numpy', but the format is {batch_format!r}")
    return stack_vectors


def check_format(name: str) -> str:
    """Return `name` if it is a supported batch format, and raise BadQuery otherwise."""
    if name not in FORMATS:
        raise BadQuery(f"unknown format {name!r}: use one of {', '.join(FORMATS)}")
    return name


def _describe_query(rows: Node) -> Parts:
    from peerdisco.client.jobs.job_requests import describe_values  # only runs load it

    nodes = walk(rows)
    sources = [node.source.name for node in nodes if node.source and node.source.is_stored]
    return describe_values({"steps": [node.step for node in nodes], "sources": sources})


def build_samples(rows: Node, fractions: Sequence[float], seed: int | None) -> list[Draw]:
    """Return one sample definition per fraction, such that no two samples share a row.

    Raises ValueError if a fraction is not between 0 and 1.
    """
    for fraction in fractions:
        if not (isinstance(fraction, Real) and 0 <= float(fraction) <= 1):
            raise ValueError(
                f"the fraction of rows must be from 0 to 1; got {fraction!r:.100}. For a number "
                'of rows, use sort("random()").limit(n)'
            )
    if seed is None:
        # The query tells apart the seeds that a restarted run requests in several threads.
        describe = partial(_describe_query, rows)
        seed = Steps.current.read("choose a random seed", describe, lambda: secrets.randbits(64))
    seed_string = str(operator.index(seed))
    sums = accumulate(map(float, fractions), initial=0.0)
    ends = (int((1 << DRAW_BITS) * (1 if math.isclose(end, 1) else end)) for end in sums)
    return [Draw(seed_string, range(start, end)) for start, end in pairwise(ends)]


def build_join(
    on: Names | Mapping[str, str] | None,
    how: str,
    broadcast: bool | None,
    suffix: str,
    where: str | Sql | None,
    asof: str | Mapping[str, str] | None,
) -> Join:
    """Validate the arguments of `Dataset.join`, and return the corresponding plan step."""
    how = _OTHER_JOINS.get(str(how).replace("_", ""), how)
    if how not in JOINS:
        raise BadQuery(f"unknown how={how!r:.100}: use one of {', '.join(JOINS)}")
    if broadcast and how == "full":
        raise BadQuery(
            "a full join cannot broadcast either side, because no task could tell which rows have "
            "no match"
        )
    if not isinstance(suffix, str):
        raise TypeError(
            f"suffix must be one string for the right side, such as '_r'; got {suffix!r:.100}"
        )
    if how == "cross" and (on or asof):
        raise BadQuery(
            "a cross join pairs all rows, so it takes no on= or asof=: leave those out, or choose "
            "another how="
        )
    if not (on or where or asof or how == "cross"):
        raise TypeError("join needs at least one column as on=, or where=, asof= or how='cross'")
    condition = None if where is None else expression(where)
    if condition and (condition.is_random or condition.unnests):
        raise BadQuery(
            f"cannot join where {condition.shown}: compute random() and unnest() in a step before "
            "the join"
        )
    return Join(
        keys=_key_columns("on", on) if on else ((), ()),
        how="inner" if how == "cross" else how,
        broadcast=None if broadcast is None else bool(broadcast),
        suffix=suffix,
        where=condition,
        asof=None
        if asof is None
        else _asof_columns(asof, how, has_condition=condition is not None),
    )


def _key_columns(
    name: str, keys: Names | Mapping[str, str]
) -> tuple[tuple[str, ...], tuple[str, ...]]:
    left = check_column_names(name, *([keys] if isinstance(keys, str) else keys))
    return left, tuple(column(keys[k]).shown for k in left) if isinstance(keys, Mapping) else left


def _asof_columns(
    asof: str | Mapping[str, str], how: str, *, has_condition: bool
) -> tuple[str, str]:
    left, right = _key_columns("asof", asof)
    if len(left) > 1 or how not in ("inner", "left"):
        raise BadQuery("asof= names one column, and works only in an inner or a left join")
    if has_condition:
        raise BadQuery(
            "with asof=, where= is ambiguous, because it could apply before or after the latest "
            "row is chosen: filter the other side before the join, or the result after it"
        )
    return left[0], right[0]


def pair_keys(on: object, left_on: Names | None, right_on: Names | None) -> dict[str, str]:
    """Convert a join's `left_on` and `right_on` to the mapping that `on` takes."""
    left = flatten_arguments([left_on or []])
    right = flatten_arguments([right_on or []])
    if on is not None or len(left) != len(right) or len(set(left)) != len(left):
        raise TypeError(
            "join takes either on=, or left_on and right_on with the same number of distinct "
            "columns"
        )
    return dict(zip(left, right, strict=True))


def list_directions(descending: bool | Sequence[bool], count: int) -> Sequence[bool]:
    """Validate the `descending` argument of a sort, and return one value for each clause."""
    flags = descending if isinstance(descending, Sequence) else [descending] * count
    if len(flags) != count or not all(isinstance(flag, bool) for flag in flags):
        raise TypeError("descending must be True, False, or a list with one of them per column")
    return flags


def reverse_term(term: Expression) -> Expression:
    """Make a sort term descending. Nulls stay where the term puts them."""
    direction, _, nulls = term.order.partition(" ")
    if direction == "DESC":
        raise TypeError(f"{term.shown!r} is already descending: leave out descending=")
    return replace(term, order=f"DESC {nulls}", shown=f"{term.shown} (descending)")


def check_function(step: Function) -> None:
    """Raise TypeError unless the function of a step takes one argument."""
    function = step.function
    bases = function.__mro__ if isinstance(function, type) else ()
    is_model = any("__call__" in vars(base) for base in bases if base is not type)
    hint = ""
    if is_model:
        hint = (
            ". To build one instance in each process and call that, pass "
            f"peerdisco.per_process({function.__name__}, ...) with the arguments of its constructor"
        )
    if not callable(function) or not accepts(function, ["row"]):
        raise TypeError(
            f"{step.method} takes a function of one argument; got {function!r:.100}{hint}"
        )
    if is_model:
        warn(f"{step.method} will construct a new {function.__name__} in every call{hint}")


def declare_parallel(step: Function, options: Mapping[str, Any], *, has_limits: bool) -> Function:
    """Return a step with the settings from `BatchOptions`. Raises TypeError or ValueError."""
    parallel, task_rows, timeout_s = map(options.get, ("parallel", "task_rows", "call_timeout"))
    if not isinstance(parallel, bool | None):
        raise TypeError(
            f"parallel must be True or False; got {parallel!r:.100}. To limit the number of "
            "processes, pass max_cores= to the action"
        )
    if not parallel:
        if task_rows is not None or timeout_s is not None:
            raise TypeError(
                f"{step.method} takes task_rows and call_timeout only with parallel=True"
            )
        return replace(step, is_serial=parallel is False)
    if timeout_s is not None:
        if not (isinstance(timeout_s, Real) and 0 < float(timeout_s) <= CALL_TIMEOUT_S_MAX):
            raise ValueError(
                f"call_timeout must be a number of seconds above 0 and up to "
                f"{CALL_TIMEOUT_S_MAX:,}; got {timeout_s!r:.100}"
            )
        if has_limits:
            raise TypeError(
                "call_timeout ends the whole process, so it cannot be used with an async function "
                "or with call limits such as rate or remember. Set a timeout within the function"
            )
    rows = 0 if task_rows is None else check_integer("task_rows", task_rows, 1)
    return replace(step, parallel=Parallel(int(rows), float(timeout_s or 0)))


def check_upsert_key(mode: str, key: object) -> None:
    """Raise BadJob unless a write has a key exactly if it is an upsert."""
    if mode == UPSERT and not key:
        raise BadJob("mode='upsert' needs the columns that identify a row, as in key=['id']")
    if key is not None and mode != UPSERT:
        raise BadJob("key= is only for upserts: pass mode='upsert', or leave out the key")
