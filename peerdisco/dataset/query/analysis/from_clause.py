"""Analysis of the FROM clause: tables, subqueries, VALUES, table functions and joins."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

from peerdisco.dataset.query.analysis.pivots import analyze_pivot
from peerdisco.dataset.query.analysis.resolver import Resolver
from peerdisco.dataset.query.analysis.samples import apply_sample
from peerdisco.dataset.query.analysis.scopes import Context, Field, Result, Scope
from peerdisco.dataset.query.conditions import equated_sides, partition, split_condition
from peerdisco.dataset.query.grammar import refuse, table_path
from peerdisco.dataset.query.names import number_duplicates
from peerdisco.dataset.query.parsing import Name
from peerdisco.dataset.query.relations import (
    AsofJoin,
    DirectedJoin,
    Extension,
    Product,
    Relation,
    Scan,
    Unnesting,
    columns_in,
    extend,
    restrict,
    subqueries_in,
)
from peerdisco.dataset.query.row_order import extend_or_unnest, row_order
from peerdisco.dataset.query.trees import call, function_of, template
from peerdisco.dataset.sql.expressions import Tree
from peerdisco.dataset.tables.schemas import lowercase_names, visible_names

_AT_LEAST = "COMPARE_GREATERTHANOREQUALTO"
_AT_MOST = "COMPARE_LESSTHANOREQUALTO"


class From(NamedTuple):
    """The rows of a FROM clause, and the names by which the query refers to their columns."""

    relation: Relation
    scope: Scope


def analyze_from(table: Tree, context: Context, counted: Collection[str]) -> From:
    """Analyze a FROM clause, or one side of a join. Each table in `counted` receives a marker."""
    is_join = table["type"] == "JOIN"
    relation, scope = (
        _analyze_join(table, context, counted) if is_join else _analyze_table(table, context)
    )
    relation = apply_sample(relation, table["sample"], context.names)
    if is_join or not scope.qualified or scope.qualified[0].table not in counted:
        return From(relation, scope)
    marker = Field("", context.names.allocate("is_present"), scope.qualified[0].table)
    return From(extend(relation, {marker.column: template("1")}), replace(scope, markers=[marker]))


def _analyze_table(table: Tree, context: Context) -> From:
    alias = table["alias"]
    schemas: Name = ()
    match table["type"]:
        case "EMPTY":
            return From(context.single_row, Scope())
        case "BASE_TABLE":
            alias = alias or table["table_name"]
            result, schemas = _open_table(table_path(table), alias, context)
        case "SUBQUERY":
            alias = alias or "unnamed_subquery"
            result = context.analyze(table["subquery"]["node"], context)
        case "PIVOT":
            rows, scope = analyze_from(table["source"], context, ())
            result = analyze_pivot(table, rows, scope.visible, context)
        case "EXPRESSION_LIST":
            result = _analyze_values(table["values"], context)
        case _:
            return _analyze_function(table, context)
    renamed = rename_fields(result.fields, table.get("column_name_alias", ()))
    fields = [field._replace(table=alias.lower(), schemas=schemas) for field in renamed]
    return From(result.relation, Scope(fields, fields))


def rename_fields(fields: Sequence[Field], aliases: Sequence[str]) -> list[Field]:
    """Apply the column aliases of `t(a, b)`, which may be fewer than the columns."""
    names = number_duplicates([*aliases, *(field.name for field in fields[len(aliases) :])])
    return [Field(name, field.column) for name, field in zip(names, fields, strict=False)]


def _open_table(path: Name, alias: str, context: Context) -> tuple[Result, Name]:
    """Analyze one reference to a table in a FROM clause.

    Returns the analyzed table, and the schema names that may qualify its columns.
    """
    if len(path) == 1 and path[0].lower() in context.common_tables:
        return context.common_tables[path[0].lower()](alias), ()
    name = context.find_table(path)
    schemas = (*name[:-1], "memory") if name[1:] else ("memory", "temp", "main")
    if name in context.views:
        return context.views[name](alias), schemas
    node = context.open_table(name)
    sources = {context.names.allocate(own, alias): own for own in visible_names(node.schema)}
    fields = [Field(own, column) for column, own in sources.items()]
    return Result(Scan([], node, sources, is_table=True), fields), schemas


def _analyze_values(rows: Sequence[Sequence[Tree]], context: Context) -> Result:
    lists = (call("list_value", values) for values in zip(*rows, strict=True))
    columns = {f"col{number}": template("unnest($1)", items) for number, items in enumerate(lists)}
    return _generate_rows(columns, context)


def _analyze_function(table: Tree, context: Context) -> From:
    function = function_of(table["function"])
    alias = table["alias"] or function
    name = next(iter(table["column_name_alias"]), function)
    values = table["function"]
    if function != "unnest":
        values = template("unnest($1)", values)
    result = _generate_rows({name: values}, context)
    if table["with_ordinality"] == "WITH_ORDINALITY":
        result = _add_ordinality(result, table["column_name_alias"], context)
    fields = [field._replace(table=alias.lower()) for field in result.fields]
    # In `FROM range(3) AS n`, the table's alias is a second name for its only column.
    synonyms = [] if table["column_name_alias"] else [fields[0]._replace(name=alias)]
    return From(result.relation, Scope(fields, fields, synonyms))


def _add_ordinality(result: Result, aliases: Sequence[str], context: Context) -> Result:
    assert isinstance(result.relation, Unnesting)
    ordinality = Field("ordinality", context.names.allocate("ordinality"))
    fields = rename_fields([*result.fields, ordinality], aliases)
    return Result(replace(result.relation, ordinality=ordinality.column), fields)


def _generate_rows(columns: Mapping[str, Tree], context: Context) -> Result:
    resolver = Resolver(context, Scope())
    fields = [Field(name, context.names.allocate(name)) for name in columns]
    results = {field.column: resolver.resolve(columns[field.name]) for field in fields}
    return Result(extend_or_unnest(context.single_row, results, context.names), fields)


def _analyze_join(join: Tree, context: Context, counted: Collection[str]) -> From:
    if join["alias"]:
        refuse("an alias for a join", "put the join into a subquery")
    how = join["join_type"].lower()
    left = analyze_from(join["left"], context, counted)
    right = analyze_from(join["right"], Resolver(context, left.scope).inner_context, counted)
    pairs = _using_pairs(join, left.scope, right.scope)
    scope, merged = _merge_scopes(left.scope, right.scope, pairs, how, context)
    conditions = [template("$1 = $2", ours.column, theirs.column) for ours, theirs in pairs]
    if join["condition"]:
        conditions += split_condition(Resolver(context, scope).resolve(join["condition"]))
    if join["ref_type"] == "ASOF":
        if pairs:  # The last column of USING is the time.
            conditions[-1] = conditions[-1] | {"type": _AT_LEAST}
        return From(_join_as_of(left, right, how, conditions), scope)
    relation = _join_relations(left.relation, right.relation, how, conditions, context)
    return From(extend(relation, merged), left.scope if how in ("semi", "anti") else scope)


def _join_as_of(left: From, right: From, how: str, conditions: Sequence[Tree]) -> AsofJoin:
    sides = left.relation.columns, right.relation.columns
    keys, others = partition(conditions, lambda tree: equated_sides(tree, *sides))
    times = None
    if len(others) == 1 and others[0]["type"] in (_AT_LEAST, _AT_MOST):
        later, earlier = ("left", "right") if others[0]["type"] == _AT_LEAST else ("right", "left")
        times = template("$1 = $2", others[0][later], others[0][earlier])
    is_backward = times and equated_sides(times, *sides) and columns_in(times["left"]) <= sides[0]
    if not (times and is_backward) or how not in ("inner", "left") or subqueries_in(conditions):
        refuse(
            "an ASOF JOIN other than an inner or left join on equal keys and left.t >= right.t",
            "use a plain join, and keep the nearest row with QUALIFY",
        )
    ties = list(dict.fromkeys(field.column for field in right.scope.visible))
    relation = AsofJoin([left.relation, right.relation], how, [*keys, times], ties)
    if relation.outer:
        refuse("a lateral or correlated ASOF JOIN", "compute it in a WITH query first")
    return relation


def _using_pairs(join: Tree, left: Scope, right: Scope) -> list[tuple[Field, Field]]:
    """Return the left and right columns that USING or NATURAL equates."""
    names = join["using_columns"]
    if join["ref_type"] == "NATURAL":
        right_names = lowercase_names(field.name for field in right.visible)
        names = [field.name for field in left.visible if field.name.lower() in right_names]
    pairs = []
    for name in dict.fromkeys(map(str.lower, names)):
        ours = left.find(name)
        theirs = right.find(name)
        if ours is None or theirs is None:
            refuse(f"USING ({name}) for these tables", "write the condition with ON")
        pairs.append((ours, theirs))
    return pairs


def _merge_scopes(
    left: Scope, right: Scope, pairs: Sequence[tuple[Field, Field]], how: str, context: Context
) -> tuple[Scope, dict[str, Tree]]:
    """Return the scope after a join, and the USING columns that a full join has to compute."""
    visible = [*left.visible, *right.visible]
    merged = {}
    for ours, theirs in pairs:
        visible.remove(theirs)
        shown = theirs if how == "right" else ours
        if how == "full":
            shown = Field(ours.name, context.names.allocate(ours.name))
            merged[shown.column] = template("coalesce($1, $2)", ours.column, theirs.column)
        visible[visible.index(ours)] = shown
    qualified = [*left.qualified, *right.qualified]
    synonyms = [*left.synonyms, *right.synonyms]
    return Scope(visible, qualified, synonyms, [*left.markers, *right.markers]), merged


def _join_relations(
    left: Relation, right: Relation, how: str, conditions: Sequence[Tree], context: Context
) -> Relation:
    is_lateral = bool(right.outer & left.columns)
    if is_lateral and how in ("right", "full"):
        refuse(f"a lateral {how.upper()} JOIN", "use an inner or a left join")
    if how == "right":
        return DirectedJoin([right, left], "left", conditions)
    is_numbered = is_lateral and how in ("inner", "left") and row_order(right).keys
    row_number = context.names.allocate("list_number") if is_numbered else ""
    if how != "inner":
        return DirectedJoin([left, right], how, conditions, row_number)
    if not is_lateral:
        return Product([left, right], conditions)
    if isinstance(right, Extension) and right.inputs[0] is context.single_row:
        return restrict(replace(right, inputs=[left]), conditions)  # as in `FROM t, unnest(t.tags)`
    return restrict(DirectedJoin([left, right], how, [], row_number), conditions)
