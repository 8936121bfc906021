"""`Dataset.pivot` and `Dataset.unpivot`, which are built from other dataset methods.

A pivot aggregates twice: first each *cell*, which is a group's rows of one category, and then each
group's cells. A filter for each category would compare every input row with every category.
`query/analysis/pivots.py` translates the SQL clauses in the same way.
"""

# This module works with the plan nodes inside datasets.
# ruff: noqa: SLF001

import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

import pyarrow as pa

from peerdisco.dataset.arguments import Names, check_column_names, flatten_arguments
from peerdisco.dataset.plan.nodes import walk
from peerdisco.dataset.query.aggregates import ZERO_WITHOUT_ROWS
from peerdisco.dataset.sql.engine import literal, quoted
from peerdisco.dataset.sql.expressions import (
    Sql,
    SqlSource,
    as_sql,
    column,
    expression,
    extract_aggregates,
)
from peerdisco.dataset.tables.schemas import HIDDEN, lowercase_names
from peerdisco.dataset.terms import Terms
from peerdisco.errors import BadQuery

type Aggregates = SqlSource | Mapping[str, SqlSource]
type Categories = Iterable[Any] | Mapping[str, Any]

COLUMNS_MAX = 2000
"""The most columns that a pivot may create. Its cost grows with the square of their number."""
EMPTY_NAME = "''"
"""DuckDB's name for the column of the empty string."""

_CATEGORY, _NAME, _VALUE = "pivot category", "unpivot name", "unpivot value"
_AGGREGATE = re.compile(rf'"{HIDDEN}aggregate (\d+)"')


def pivot_rows(
    rows: Any,
    on: str,
    using: Aggregates,
    group_by: Names | None,
    categories: Categories | None,
    options: Mapping[str, Any],
) -> Any:
    """Validate the arguments of `Dataset.pivot`, and return its result."""
    aggregates = _parse_aggregates(rows, using)
    if group_by is None:
        used = [
            on,
            *(n for a in aggregates.values() for n in expression(a, aggregates=True).columns),
        ]
        group_by = [name for name in rows.columns if name.lower() not in lowercase_names(used)]
    groups = flatten_arguments([group_by])
    calls: dict[str, Sql] = {}
    formulas = {suffix: _extract_calls(source, calls) for suffix, source in aggregates.items()}
    # These report a mistake before any job runs, and without the SQL that is generated below.
    rows.select(column(on).shown)
    rows.group_by(groups).agg(**{f"pivot value{end}": sql for end, sql in aggregates.items()})
    key: str | Sql
    if categories is None:
        labels = _find_categories(rows, on, options)
        key = _build_checked_key(on, labels)
    elif options:
        raise TypeError(f"with categories=, pivot runs no job, so it takes no {min(options)}=")
    else:
        labels, key = _build_listed_key(on, categories)
    _check_names(groups, [(label or EMPTY_NAME) + end for label in labels for end in formulas])
    results = {
        (label or EMPTY_NAME) + suffix: _pick_cells(formula, label)
        for label in labels
        for suffix, formula in formulas.items()
    }
    cells = rows.group_by(groups, **{_CATEGORY: key}).agg(**calls)
    if not (results or groups):
        raise BadQuery(f"the pivot would have no columns, because {on!r} has no values")
    return cells.group_by(groups).agg(**results) if results else cells.select(groups).distinct()


def _parse_aggregates(rows: Any, using: Aggregates) -> dict[str, Sql]:
    """Return each aggregate by the suffix of its columns."""
    if not isinstance(using, Mapping):
        return {"": as_sql(Terms(rows._table).check(using))}
    names = check_column_names("using", *using)
    return {f"_{name}": _parse_aggregates(rows, using[name])[""] for name in names}


def _extract_calls(source: Sql, calls: dict[str, Sql]) -> tuple[Sql, list[str]]:
    """Add the aggregate calls of an expression to `calls`, as columns of the cells.

    Returns the expression with a placeholder for each call, and the SQL that replaces each
    placeholder, in which `{}` stands for the test of the category.
    """
    unbound = replace(expression(source, aggregates=True), text=source.text)
    trees, (formula,) = extract_aggregates([unbound])
    if not trees:
        raise BadQuery(
            f"pivot needs an aggregate, such as 'sum(x)' or 'max(x)'; got {source.text!r}"
        )
    picks = []
    for text, tree in trees.items():
        name = f"pivot cell {len(calls)}"
        calls[name] = replace(source, text=text)
        pick = f"any_value(CASE WHEN {{}} THEN {quoted(name)} END)"
        is_count = tree["function_name"].lower() in ZERO_WITHOUT_ROWS
        picks.append(f"coalesce({pick}, 0)" if is_count else pick)
    return replace(source, text=formula), picks


def _pick_cells(formula: tuple[Sql, list[str]], label: str) -> Sql:
    source, picks = formula
    test = f"{quoted(_CATEGORY)} = {literal(label)}"
    text = _AGGREGATE.sub(lambda match: picks[int(match[1])].format(test), source.text)
    return replace(source, text=text)


def _find_categories(rows: Any, on: str, options: Mapping[str, Any]) -> list[str]:
    """Run a job that finds the values of a column, and return them in order, as strings."""
    for limits in (node.limits for node in walk(rows._node)):
        if limits and not limits.remember:
            raise BadQuery(
                f"finding the categories would call {limits.function} for every row, and drop the "
                "results. Keep them with remember= or persist(), or pass categories="
            )
    values = rows.select(**{_VALUE: quoted(on), _NAME: f"{quoted(on)}::VARCHAR"})
    distinct = values.filter(f"{quoted(_NAME)} IS NOT NULL").group_by(_NAME, _VALUE).count()
    found = distinct.limit(COLUMNS_MAX + 1).collect(**options).to_arrow()
    if not len(found):
        return []
    found = found.sort_by(_NAME)
    with suppress(pa.ArrowException):  # Arrow cannot sort lists, for example.
        found = found.sort_by(_VALUE)
    return list(dict.fromkeys(found[_NAME].to_pylist()))


def _build_checked_key(on: str, labels: Sequence[str]) -> str:
    """Return the SQL of a row's category, which fails instead of dropping an unknown category."""
    text = f"{quoted(on)}::VARCHAR"
    problem = literal(
        f"the column {on!r} has changed since pivot found its categories. Call pivot again, call "
        "persist() before it, or pass categories=. The new value is "
    )
    is_known = f"{text} IN ({', '.join(map(literal, labels)) or 'NULL'})"
    return f"CASE WHEN {text} IS NULL OR {is_known} THEN {text} ELSE error({problem} || {text}) END"


def _build_listed_key(on: str, categories: Categories) -> tuple[list[str], Sql]:
    """Return the names of the listed categories, and the SQL of a row's category."""
    if isinstance(categories, str | bytes | set | frozenset):
        raise TypeError(f"categories must be a list or a dictionary; got {categories!r:.100}")
    if isinstance(categories, Mapping):
        labels, values = [column(name).shown for name in categories], list(categories.values())
    else:
        values = list(categories)
        labels = [_name_category(value) for value in values]
    if not values or len(set(map(_as_key, values))) < len(values):
        raise BadQuery("categories must have at least one value, and no value twice")
    cases = (
        f"WHEN {quoted(on)} IS NOT DISTINCT FROM $category{number} THEN {literal(label)}"
        for number, label in enumerate(labels)
    )
    parameters = {f"category{number}": value for number, value in enumerate(values)}
    return labels, Sql(f"CASE {' '.join(cases)} END", parameters)


def _name_category(value: object) -> str:
    if value is None:
        return "NULL"
    return str(value).lower() if isinstance(value, bool) else str(value)


def _as_key(value: object) -> object:
    return repr(value) if isinstance(value, list | dict) else value


def _check_names(groups: Sequence[str], names: Sequence[str]) -> None:
    if len(names) > COLUMNS_MAX:
        raise BadQuery(
            f"the pivot would create more than {COLUMNS_MAX:,} columns: choose some with "
            "categories=, or keep the rows long with group_by"
        )
    taken = {name.lower(): name for name in groups}
    for name in names:
        if name.lower() in taken:
            raise BadQuery(
                f"the pivot would have both {taken[name.lower()]!r} and {name!r} as columns, and "
                "names ignore letter case. Name the columns, as in categories={'name': 'value'}, "
                "or change the values first, for example with lower()"
            )
        taken[name.lower()] = name


def unpivot_rows(
    rows: Any, names: Sequence[Names], keep: Names | None, name: str, value: str
) -> Any:
    """Validate the arguments of `Dataset.unpivot`, and return its result."""
    stacked = flatten_arguments(names)
    kept = flatten_arguments([] if keep is None else [keep])
    if keep is not None and not stacked:
        stacked = tuple(own for own in rows.columns if own.lower() not in lowercase_names(kept))
    stacked = check_column_names("unpivot", stacked)
    check_column_names("unpivot", name, value)
    if keep is not None:
        rows = rows.select(check_column_names("unpivot", kept, stacked))
    rows.select(stacked)  # This reports a misspelled name without the SQL that is generated below.
    lists = {
        _NAME: f"unnest([{', '.join(map(literal, stacked))}])",
        _VALUE: f"unnest([{', '.join(map(quoted, stacked))}])",
    }
    try:
        long = rows.with_columns(**lists).drop(stacked)
    except BadQuery as error:
        if "Cannot deduce template type" not in str(error):
            raise
        examples = {str(field.type): field.name for field in rows.select(stacked).schema}
        kinds = ", ".join(f"{own!r} is {kind}" for kind, own in examples.items())
        raise BadQuery(
            f"cannot unpivot columns that have no common type: {kinds}. Leave some out, "
            'or cast them first, as in with_columns(x="x::varchar")'
        ) from None
    for new in (name, value):
        if new.lower() in long._table.names:
            raise BadQuery(f"there is already a column {new!r}: pass another name= or value=")
    return long.rename({_NAME: name, _VALUE: value})
