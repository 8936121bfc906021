"""Partial aggregation of distinct aggregates, and of functions such as `arg_max`.

A distinct aggregate takes three steps. The first shuffle includes the values, so each value of a
group reaches only one task, and the counts of those tasks can be added:

    before: read -> agg count(distinct item), sum(price) by shop
    after:  read -> the distinct items and sum(price) by shop, within each task
                 -> shuffle by shop and item -> count(distinct item) by shop
                 -> shuffle by shop -> add the counts and the sums

Job packs name this module, which keeps them off nodes that cannot run its steps.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

import pyarrow as pa

from peerdisco.dataset.plan.sql_steps import (
    FIRST,
    Aggregate,
    Keys,
    PartialAggregate,
    Step,
    find_types,
    part_name,
)
from peerdisco.dataset.sql.engine import Engine, quoted
from peerdisco.dataset.sql.expressions import (
    DIVISIBLE,
    Division,
    Expression,
    Tree,
    extract_aggregates,
    tree_to_sql,
)
from peerdisco.dataset.tables.schemas import HIDDEN, RequiredColumns

HAS_PARTS = f"{HIDDEN}has parts"
"""The column that tells rows with partial results from rows with distinct values."""

_BY_VALUE = {
    **dict.fromkeys(("arg_min", "argmin", "min_by"), "min"),
    **dict.fromkeys(("arg_max", "argmax", "max_by"), "max"),
}
_BY_PLACE = ("first", "last", "arbitrary")
_ORDER_DEPENDENT = (*_BY_VALUE, *_BY_PLACE, "any_value")
_COUNTING = ("count_if", "countif")
_BITWISE = ("bool_and", "bool_or", "bit_and", "bit_or", "bit_xor")
_SKETCH = "approx_count_distinct"
_SKETCH_TYPE = 'STRUCT("precision" UTINYINT, registers UTINYINT[])'
_FURTHER = (*_ORDER_DEPENDENT, *_COUNTING, *_BITWISE, _SKETCH)

EXACT_TYPES = (
    r"(BOOLEAN|U?(TINYINT|SMALLINT|INTEGER|BIGINT)|FLOAT|DOUBLE|DECIMAL\(\d+,\d+\)|VARCHAR|BLOB"
    r"|DATE|TIME|TIMESTAMP(_S|_MS|_NS| WITH TIME ZONE)?)"
)
"""Matches the SQL types whose values pass between tasks without any change."""
_TUPLE = rf"TUPLE\({EXACT_TYPES}(, {EXACT_TYPES})*\)"


class Call(NamedTuple):
    """The SQL of the parts of an aggregate call. `condition` is that of its `FILTER` clause."""

    function: str
    arguments: tuple[str, ...]
    condition: str
    is_distinct: bool

    @property
    def value(self) -> str:
        """The first argument, which is null in the rows that the call ignores."""
        if self.condition == "true":
            return self.arguments[0]
        return f"CASE WHEN {self.condition} THEN {self.arguments[0]} END"


@dataclass(frozen=True)
class StagedAggregate(Aggregate):
    """The last step of an aggregation whose calls need more than `Aggregate` can merge."""

    details: tuple[Call, ...]

    @property
    def value_columns(self) -> dict[str, str]:
        """The name of the column for each argument of a distinct call, by the argument's SQL."""
        values = dict.fromkeys(call.value for call in self.details if call.is_distinct)
        return {value: f"{HIDDEN}value {number}" for number, value in enumerate(values, 1)}

    @property
    def may_depend_on_order(self) -> bool:
        return any(call.function in _ORDER_DEPENDENT for call in self.details)

    def calls(self, engine: Engine, schema: pa.Schema) -> list[tuple[str, str, str]]:
        calls = super().calls(engine, schema)
        counted = (call for call in self.details if call.is_distinct and call.function == "count")
        checked = dict.fromkeys((call.value for call in counted), f"{EXACT_TYPES}|{_TUPLE}")
        for call in self.details:
            is_sent = call.is_distinct or call.function in (*_ORDER_DEPENDENT, *_BITWISE)
            if is_sent and call.function != "count":
                checked |= dict.fromkeys(call.arguments, EXACT_TYPES)
        kinds = find_types(engine, schema, list(checked))
        return calls if all(map(re.fullmatch, checked.values(), kinds)) else []

    def list_parts(self, number: int, function: str, rest: str) -> dict[str, str]:
        call = self.details[number]
        parts = super().list_parts(number, function, rest)
        if function == _SKETCH:
            return {part_name(number): f"({function}{rest} EXPORT_STATE)::{_SKETCH_TYPE}"}
        if function in _BY_PLACE:  # A null may be a value, or mean that the task had no rows.
            parts[part_name(number, "count")] = f"count(*) FILTER ({call.condition})"
        if function in _BY_VALUE:
            result, value = call.arguments
            condition = f"({call.condition}) AND ({result}) IS NOT NULL"
            parts[part_name(number, "best")] = (
                f"{_BY_VALUE[function]}({value}) FILTER ({condition})"
            )
        return parts

    def merge_parts(self, number: int, function: str, kind: str) -> str:
        part = quoted(part_name(number))
        if function == _SKETCH:  # A sketch contains only hashes, so its type does not matter.
            state = f"to_aggregate_state({part}, '{_SKETCH}', ['BIGINT'])"
            return f"coalesce(finalize(combine_aggr({state}) FILTER ({part} IS NOT NULL)), 0)"
        if function in _BY_VALUE:
            return f"{function}({part}, {quoted(part_name(number, 'best'))})::{kind}"
        if function in _BY_PLACE:
            return f"{function}({part}::{kind}) FILTER ({quoted(part_name(number, 'count'))} > 0)"
        return super().merge_parts(number, "sum" if function in _COUNTING else function, kind)


@dataclass(frozen=True)
class DistinctValues(PartialAggregate):
    """A plan step that finds the distinct values and the other partial results within a task.

    Each output row contains either one value, or the partial results of one group.
    """

    whole: StagedAggregate

    def statement(self, engine: Engine, *schemas: pa.Schema) -> str:
        whole = self.whole
        columns = list(map(quoted, whole.value_columns.values()))
        calls = whole.calls(engine, schemas[0])
        if not calls:
            return f"SELECT *, {', '.join(f'0 AS {name}' for name in columns)} FROM {FIRST}"
        parts: dict[str, str] = {}
        for number, (function, rest, _) in enumerate(calls):
            if not whole.details[number].is_distinct:
                parts |= whole.list_parts(number, function, rest)
        keys = list(map(quoted, whole.keys))
        sets = [f"({', '.join([*keys, name])})" for name in columns]
        sets += [f"({', '.join(keys)})"] if parts else []
        has_parts = " AND ".join(f"grouping({name}) = 1" for name in columns)
        results = {name: f"CASE WHEN {has_parts} THEN {text} END" for name, text in parts.items()}
        selected = ", ".join([*keys, *columns, _name_all({HAS_PARTS: has_parts, **results})])
        rows = f"(SELECT *, {_name_all(self._list_values(engine, schemas[0]))} FROM {FIRST})"
        return f"SELECT {selected} FROM {rows} GROUP BY GROUPING SETS ({', '.join(sets)})"

    def _list_values(self, engine: Engine, schema: pa.Schema) -> dict[str, str]:
        columns = self.whole.value_columns
        values = {}
        for value, kind in zip(columns, find_types(engine, schema, list(columns)), strict=True):
            as_bytes = f"if(({value}) IS NULL, NULL, create_sort_key({value}, 'ASC NULLS LAST'))"
            values[columns[value]] = as_bytes if re.fullmatch(_TUPLE, kind) else value
        return values


@dataclass(frozen=True)
class DistinctParts(PartialAggregate):
    """A plan step that turns distinct values into partial results, and passes the others on."""

    whole: StagedAggregate

    def __str__(self) -> str:
        return f"agg the distinct values{self.whole.by}, within each task"

    @property
    def expressions(self) -> Sequence[Expression]:
        return ()

    def reads(self, side: int) -> Iterable[str]:
        return self.shuffle_keys(side)

    def needs(self, _side: int, _wanted: RequiredColumns) -> RequiredColumns:
        return None

    def shuffle_keys(self, _side: int) -> Keys:
        return *self.whole.keys, *self.whole.value_columns.values()

    def statement(self, _engine: Engine, *schemas: pa.Schema) -> str:
        whole = self.whole
        names = schemas[0].names
        if HAS_PARTS not in names:  # The types did not allow a partial aggregation.
            return f"SELECT * FROM {FIRST}"
        parts = {name: f"any_value({quoted(name)})" for name in names[names.index(HAS_PARTS) + 1 :]}
        keys = list(map(quoted, whole.keys))
        groups = keys
        rows = FIRST
        if parts:  # Each row with partial results is a group of its own.
            flag = quoted(HAS_PARTS)
            rows = (
                f"(SELECT * REPLACE (if({flag}, row_number() OVER (), 0) AS {flag}) FROM {FIRST})"
            )
            groups = [*keys, flag]
        for number, call in enumerate(whole.details):
            if call.is_distinct:
                rest = f"(DISTINCT {quoted(whole.value_columns[call.value])})"
                parts |= whole.list_parts(number, call.function, rest)
        selected = ", ".join([*keys, _name_all(parts)])
        return f"SELECT {selected} FROM {rows} GROUP BY ({', '.join(groups)})"


def plan_staged_aggregate(step: Aggregate) -> list[Step]:
    """Return the steps that replace an aggregation, or `[step]` if it cannot be divided."""
    trees, results = extract_aggregates(step.expressions)
    if step.is_random or not trees or not all(map(_can_merge, trees.values())):
        return [step]
    details = tuple(map(describe_call, trees.values()))
    pairs = zip(details, trees, strict=True)
    calls = tuple((call.function, text[text.index("(") :]) for call, text in pairs)
    division = Division(calls, results, is_plain=False)
    whole = StagedAggregate(step.keys, step.results, division, details)
    if not whole.value_columns:
        return [PartialAggregate(whole), whole]
    if any(call.function in _ORDER_DEPENDENT for call in details):
        return [step]  # The middle step would lose the order that decides between ties.
    return [DistinctValues(whole), DistinctParts(whole), whole]


def _can_merge(tree: Tree) -> bool:
    function = tree["function_name"].lower()
    if tree["schema"] or tree["export_state"] or tree["order_bys"]["orders"]:
        return False
    if len(tree["arguments"]) != (2 if function in _BY_VALUE else int(function != "count_star")):
        return False
    return function in DIVISIBLE or (function in _FURTHER and not tree["distinct"])


def describe_call(tree: Tree) -> Call:
    """Return the parts of a parsed aggregate call."""
    return Call(
        tree["function_name"].lower().replace("mean", "avg"),
        tuple(tree_to_sql(argument["expression"]) for argument in tree["arguments"]),
        tree_to_sql(tree["filter"]) if tree["filter"] else "true",
        tree["distinct"],
    )


def _name_all(columns: Mapping[str, str]) -> str:
    return ", ".join(f"{text} AS {quoted(name)}" for name, text in columns.items())
