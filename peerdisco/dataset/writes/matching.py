"""Finding the rows that an upsert or `replace_where` replaces, and the files that hold them."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

import pyarrow as pa
from pyarrow import types

from peerdisco.dataflow.columns.folders import folder_of, folder_values
from peerdisco.dataflow.columns.statistics import may_hold
from peerdisco.dataset.plan.binding import build_node
from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node
from peerdisco.dataset.plan.partitions import excluded_files
from peerdisco.dataset.plan.python_steps import Limit
from peerdisco.dataset.plan.sql_steps import Aggregate, Filter
from peerdisco.dataset.sql.conditions import conjunction, conjuncts, implied_bounds
from peerdisco.dataset.sql.engine import literal, quoted
from peerdisco.dataset.sql.expressions import Expression, expression
from peerdisco.dataset.tables.rows import iter_rows
from peerdisco.dataset.tables.schemas import HIDDEN, find_field, lowercase_names
from peerdisco.dataset.writes.table import Table
from peerdisco.errors import BadQuery

type Compute = Callable[[Node], pa.Table]
"""A callback that runs a query with a small result, and returns that result as a table."""

_COUNT = HIDDEN + "rows"
_HAVE_RANGES = (
    *(types.is_integer, types.is_decimal128, types.is_string),
    *(types.is_boolean, types.is_date32, types.is_timestamp),
)


@dataclass(frozen=True)
class Match:
    """Selects the existing rows that an upsert or `replace_where` write replaces.

    Attributes:
        new_rows: The rows that the write adds, converted to the table's new schema.
        condition: Holds for all replaced rows. For an upsert, it is the range of the new keys.
        key: For an upsert, the columns in which a replaced row equals a new row.
    """

    new_rows: Node
    condition: Expression
    key: tuple[str, ...] = ()

    def matching(self, rows: Node) -> Node:
        """Return a plan that selects the stored rows that the write replaces."""
        rows = build_node(Filter(self.condition), rows)
        return self._join(rows, "semi") if self.key else rows

    def others(self, rows: Node) -> Node:
        """Return a plan for the stored rows to keep, including rows whose condition is null."""
        if self.key:
            return self._join(rows, "anti")
        text = f"NOT coalesce(({self.condition.text})::BOOLEAN, false)"
        shown = f"({self.condition.shown}) is not true"
        return build_node(
            Filter(replace(self.condition, text=text, shown=shown, is_column=False)), rows
        )

    def _join(self, rows: Node, how: str) -> Node:
        return build_node(Join((self.key, self.key), how, None), rows, self.new_rows)

    def takes_whole_parts(self, table: Table) -> bool:
        """Return True if the condition uses only partition columns, so whole files match."""
        return not self.key and _is_on_folders(self.condition, table)

    def candidates(self, table: Table, paths: Sequence[str]) -> list[str]:
        """Return the files that might contain matching rows, based on folders and statistics."""
        paths = self._prune_by_folders(table, paths)
        limits = implied_bounds(self.condition, self.new_rows.schema)
        stored = [limit for limit in limits if limit[0] not in table.partition_by]
        if not stored:
            return paths
        return [
            path
            for path, footer in zip(paths, table.footers(paths), strict=True)
            if any(may_hold(stored, {}, footer, group) for group in range(footer.num_row_groups))
        ]

    def _prune_by_folders(self, table: Table, paths: Sequence[str]) -> list[str]:
        conditions = [term for term in conjuncts(self.condition) if _is_on_folders(term, table)]
        if not (conditions and paths):
            return list(paths)
        values = {path: folder_values(path, table.schema, table.partition_by) for path in paths}
        schema = pa.schema(find_field(self.new_rows.schema, name) for name in table.partition_by)
        excluded = excluded_files(values, schema, conjunction(conditions))
        return [path for path in paths if path not in excluded]

    def folders(self, table: Table) -> tuple[str, ...]:
        """Return the `key=value` partition folder names that the write's condition implies.

        Every file with a matching row is under all of these folders.
        """
        names = {}
        for column, operator, value in implied_bounds(self.condition, self.new_rows.schema):
            if operator == "=" and column in table.partition_by:
                with suppress(ValueError, OverflowError):  # then no folder has that value
                    scalar = pa.scalar(value, table.schema.field(column).type)
                    names[column] = folder_of(column, scalar)
        return tuple(names.values())


def _is_on_folders(condition: Expression, table: Table) -> bool:
    return lowercase_names(condition.columns) <= lowercase_names(table.partition_by)


def match_condition(new_rows: Node, condition: Expression, compute: Compute) -> Match:
    """Describe the rows that `replace_where` replaces.

    Raises BadQuery if a new row does not satisfy the condition.
    """
    match = Match(new_rows, condition)
    outside = compute(build_node(Limit(1), match.others(new_rows)))
    if len(outside):
        used = [
            name
            for name in outside.column_names
            if name.lower() in lowercase_names(condition.columns)
        ]
        row = next(iter_rows(outside.select(used or outside.column_names)))
        raise BadQuery(
            f"a new row does not match replace_where ({condition.shown}): {row!r:.200}. Nothing "
            "was written. Filter the rows, or widen the condition"
        )
    return match


def match_keys(new_rows: Node, key: Sequence[str], compute: Compute) -> Match:
    """Describe the rows that an upsert replaces, raising BadQuery for null or duplicate keys."""
    fields = [find_field(new_rows.schema, name) for name in key]
    names = tuple(field.name for field in fields)
    columns = list(map(quoted, names))
    as_strings = ", ".join(f"{column}::VARCHAR" for column in columns)
    totals = {
        "keys": "count(*)",
        "duplicate": f"min(if({quoted(_COUNT)} > 1, concat_ws(', ', {as_strings}), NULL))",
    }
    for number, column in enumerate(columns):
        totals[f"present {number}"] = f"count({column})"
        totals[f"least {number}"] = f"min({column})::VARCHAR"
        totals[f"most {number}"] = f"max({column})::VARCHAR"
    groups = aggregate(new_rows, names, {_COUNT: "count(*)"})
    (summary,) = compute(aggregate(groups, (), totals)).to_pylist()
    ranges = []
    for number, field in enumerate(fields):
        if summary[f"present {number}"] < summary["keys"]:
            raise BadQuery(
                f"the key column {field.name!r} is null in a new row. Nothing was written. Filter "
                "such rows out, or choose another key"
            )
        if summary["keys"] and any(check(field.type) for check in _HAVE_RANGES):
            ranges.append(_range(field, summary[f"least {number}"], summary[f"most {number}"]))
    if summary["duplicate"] is not None:
        raise BadQuery(
            f"the new rows have a duplicate key: ({', '.join(names)}) = "
            f"({summary['duplicate']:.200}). Nothing was written. Keep one row for each key, as in "
            f"distinct({', '.join(map(repr, names))}, keep='updated desc')"
        )
    condition = expression(" AND ".join(ranges) or str(bool(summary["keys"])))
    return Match(new_rows, replace(condition, shown="the range of the new keys"), names)


def _range(field: pa.Field, least: str, most: str) -> str:
    """Return a SQL condition that a column lies between two values, inclusive.

    The values are string literals, which SQL casts to the column's type.
    """
    name = quoted(field.name)
    if least == most:
        return f"{name} = {literal(least)}"
    # Without the cast, strings that look like times with offsets would be refused.
    cast = "::VARCHAR" if types.is_string(field.type) else ""
    return f"{name} BETWEEN {literal(least)}{cast} AND {literal(most)}{cast}"


def aggregate(rows: Node, keys: tuple[str, ...], results: dict[str, str]) -> Node:
    """Group rows, and compute SQL aggregates for each group."""
    expressions = {name: expression(text, aggregates=True) for name, text in results.items()}
    return build_node(Aggregate(keys, expressions, None), rows)
