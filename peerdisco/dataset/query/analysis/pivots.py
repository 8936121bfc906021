"""Analysis of PIVOT and UNPIVOT. `dataset/pivoting.py` describes how a pivot is computed."""

from collections.abc import Iterator, Sequence
from functools import partial
from itertools import product
from math import prod
from typing import NamedTuple

from peerdisco.dataset.pivoting import COLUMNS_MAX, EMPTY_NAME
from peerdisco.dataset.query.aggregates import value_after_outer_join
from peerdisco.dataset.query.analysis.aggregate_order import order_calls
from peerdisco.dataset.query.analysis.computed import ComputedColumns
from peerdisco.dataset.query.analysis.resolver import Resolver
from peerdisco.dataset.query.analysis.scopes import Context, Field, Result, Scope
from peerdisco.dataset.query.analysis.select_list import SelectList
from peerdisco.dataset.query.conditions import AND, combine
from peerdisco.dataset.query.grammar import refuse
from peerdisco.dataset.query.relations import (
    Columns,
    Grouping,
    Relation,
    columns_in,
    extend,
    restrict,
)
from peerdisco.dataset.query.row_order import extend_or_unnest
from peerdisco.dataset.query.trees import (
    arguments_of,
    call,
    function_of,
    is_aggregate,
    reference,
    string_constant,
    template,
)
from peerdisco.dataset.sql.engine import planning_engine
from peerdisco.dataset.sql.expressions import Tree, replace_nodes, tree_to_sql, walk_tree
from peerdisco.dataset.tables.schemas import lowercase_names


class _Category(NamedTuple):
    """An entry of an IN list: its name, and its value for each expression, as a string."""

    name: str
    values: Sequence[str | None]


def analyze_pivot(table: Tree, rows: Relation, fields: Sequence[Field], context: Context) -> Result:
    """Analyze a PIVOT or an UNPIVOT of rows that have the given columns."""
    for node in walk_tree([table["aggregates"], table["pivots"]]):
        # DuckDB decides by the mentioned names which columns remain, and these hide some names.
        if node["class"] in ("SUBQUERY", "LAMBDA", "WINDOW"):
            refuse(f"a {node['class'].lower()} in PIVOT or UNPIVOT", "compute it in a subquery")
    if len(lowercase_names(field.name for field in fields)) < len(fields):
        refuse("PIVOT or UNPIVOT of a join with equal column names", "rename them in a subquery")
    resolver = Resolver(context, Scope(fields, fields))
    return (_unpivot if table["unpivot_names"] else _pivot)(table, rows, resolver)


def _pivot(table: Tree, rows: Relation, resolver: Resolver) -> Result:
    names = resolver.context.names
    terms = [resolver.resolve(term) for on in table["pivots"] for term in on["pivot_expressions"]]
    aggregates = list(map(resolver.resolve, table["aggregates"]))
    lists = [list(_list_categories(on)) for on in table["pivots"]]
    if prod(map(len, lists)) * len(aggregates) > COLUMNS_MAX:
        refuse(
            f"a PIVOT to more than {COLUMNS_MAX:,} columns", "list fewer values, or use GROUP BY"
        )
    used = columns_in([terms, aggregates])
    groups = [field for field in resolver.scope.visible if field.column not in used]
    if table["groups"]:
        groups = [_find_group(name, resolver.scope) for name in table["groups"]]
    group_keys = list(dict.fromkeys(field.column for field in groups))
    # DuckDB compares the values as strings, so 1 matches neither 1.0 nor '01'.
    keys = {names.allocate("category"): template("$1::VARCHAR", term) for term in terms}
    cells = ComputedColumns(names)
    picks: dict[str, Tree] = {}

    def pick_cell(test: Tree, node: Tree) -> Tree | None:
        if not is_aggregate(node):
            return None
        name = names.allocate("cell")
        cell = cells.find_or_add(node)
        picks[name] = template("any_value(CASE WHEN $1 THEN $2 END)", test, cell)
        return value_after_outer_join(name, node)

    fields = []
    results = {}
    for categories in product(*lists):
        values = (value for category in categories for value in category.values)
        test = combine(AND, list(map(_build_test, keys, values)))
        for written, aggregate in zip(table["aggregates"], aggregates, strict=True):
            words = [category.name for category in categories]
            if written["alias"] or aggregates[1:]:
                words.append(written["alias"] or tree_to_sql(written))
            fields.append(Field("_".join(words), names.allocate("_".join(words))))
            results[fields[-1].column] = replace_nodes(aggregate, partial(pick_cell, test))
    rows = extend(rows, keys)
    cell_keys = [*group_keys, *keys]
    rows = Grouping([rows], cell_keys, order_calls(cells.definitions, rows, Columns(cell_keys)))
    return Result(extend(Grouping([rows], group_keys, picks), results), [*groups, *fields])


def _find_group(name: str, scope: Scope) -> Field:
    field = scope.find(name)
    if field is None:
        refuse(f"{name!r} in the GROUP BY of a PIVOT", "select it as a column in a subquery")
    return field


def _build_test(key: str, value: str | None) -> Tree:
    if value is None:
        return template("$1 IS NULL", key)
    return template("$1 = $2", key, string_constant(value))


def _list_categories(on: Tree) -> Iterator[_Category]:
    width = len(on["pivot_expressions"])
    for entry in on["entries"]:
        tree = entry["star_expr"]
        if tree is None:  # The values are written without quotes.
            values = [value["value"] for value in entry["values"]]
        else:
            values = _evaluate(arguments_of(tree) if width > 1 else [tree])
        for start in range(0, len(values), width):  # A folded entry stands for many values.
            own = values[start : start + width]
            words = ("NULL" if value is None else value or EMPTY_NAME for value in own)
            yield _Category(entry["alias"] or "_".join(words), own)


def _evaluate(constants: Sequence[Tree]) -> list[str | None]:
    """Return the values of constants as strings."""
    for node in walk_tree(list(constants)):
        if node["class"] not in ("CONSTANT", "CAST", "TYPE") and function_of(node) != "-":
            refuse("parameters or expressions as the values of a PIVOT", "write each as a literal")
    terms = ", ".join(map(tree_to_sql, constants))
    return list(planning_engine().rows(f"SELECT COLUMNS(*)::VARCHAR FROM (SELECT {terms})")[0])  # noqa: S608


def _unpivot(table: Tree, rows: Relation, resolver: Resolver) -> Result:
    (on,) = table["pivots"]
    if table["unpivot_names"][1:]:
        refuse("UNPIVOT into several value columns", "use UNION ALL")
    stacked = [pair for entry in on["entries"] for pair in _list_stacked(entry, resolver)]
    labels, values = zip(*stacked, strict=True)
    names = resolver.context.names
    titles = [*on["unpivot_names"], *table["unpivot_names"]]
    name, value = (Field(title, names.allocate(title)) for title in titles)
    results = {
        name.column: template("unnest($1)", call("list_value", map(string_constant, labels))),
        value.column: template("unnest($1)", call("list_value", values)),
    }
    conditions = [] if table["include_nulls"] else [template("$1 IS NOT NULL", value.column)]
    used = columns_in(list(values))
    kept = [field for field in resolver.scope.visible if field.column not in used]
    long = restrict(extend_or_unnest(rows, results, names), conditions)
    return Result(long, [*kept, name, value])


def _list_stacked(entry: Tree, resolver: Resolver) -> Iterator[tuple[str, Tree]]:
    """Yield the name and the resolved value of each column that an entry of UNPIVOT stands for."""
    tree = entry["star_expr"]
    if tree["class"] == "STAR":
        if tree["expr"] or tree["replace_list"] or tree["rename_list"] or entry["alias"]:
            refuse("this form of COLUMNS in UNPIVOT", "use COLUMNS(* EXCLUDE (...)), or names")
        outputs = SelectList([tree | {"columns": False}], resolver)
        yield from zip((item.name for item in outputs.items), outputs.values, strict=True)
        return
    is_name = tree["class"] == "CONSTANT"
    for term in [reference(str(name)) for name in _evaluate([tree])] if is_name else [tree]:
        paths = [node["column_names"] for node in walk_tree(term) if "column_names" in node]
        found = resolver.scope.find_path(paths[0]) if len(paths) == 1 else None
        if found is None or found[1] or function_of(term) == "row":
            refuse(f"{tree_to_sql(term)} in UNPIVOT", "select it as a column in a subquery")
        yield entry["alias"] or found[0].name, resolver.resolve(term)
