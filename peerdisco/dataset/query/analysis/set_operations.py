"""Analysis of UNION, INTERSECT and EXCEPT.

INTERSECT and EXCEPT concatenate their inputs and count each row's copies on either side. That takes
one shuffle, and treats nulls as equal, which a join would not.
"""

from collections.abc import Mapping, Sequence

from peerdisco.dataset.query.analysis.modifiers import Modifiers
from peerdisco.dataset.query.analysis.scopes import Context, Field, Result
from peerdisco.dataset.query.analysis.select_list import position_of
from peerdisco.dataset.query.grammar import refuse
from peerdisco.dataset.query.names import Names
from peerdisco.dataset.query.relations import (
    Concatenation,
    Deduplication,
    Grouping,
    Relation,
    extend,
    restrict,
)
from peerdisco.dataset.query.row_order import concatenate
from peerdisco.dataset.query.trees import column_name, is_same, reference, template
from peerdisco.dataset.sql.expressions import Tree, tree_to_sql

_IS_KEPT = {"INTERSECT": "$1 > 0 AND $2 > 0", "EXCEPT": "$2 = 0"}
_COPIES = {"INTERSECT": "least($1, $2)", "EXCEPT": "$1 - $2"}
"""Whether a row is kept, and how often with ALL, given its counts on the left and the right."""


def analyze_set_operation(query: Tree, context: Context) -> Result:
    """Analyze a set operation, whose WITH queries are already in the context."""
    children = query.get("children") or [query["left"], query["right"]]
    branches = [context.analyze(child, context) for child in children]
    fields = []
    sources = {}
    spellings = []
    for name, indexes in _align_columns(branches, query["setop_type"]):
        column = context.names.allocate(name)
        fields.append(Field(name, column))
        values = []
        written: list[Tree] = []
        for branch, index in zip(branches, indexes, strict=True):
            if index is None:
                values.append(template("NULL"))
            else:
                values.append(reference(branch.fields[index].column))
                written += branch.spellings[index]
        sources[column] = values
        spellings.append(written)
    rows = _combine(query, [branch.relation for branch in branches], sources, context.names)
    modifiers = Modifiers(query, len(fields), context)
    columns = [fields[_index_of(term, fields, spellings)].column for term in modifiers.terms]
    return Result(modifiers.apply(rows, columns), fields, spellings)


def _align_columns(branches: Sequence[Result], kind: str) -> list[tuple[str, list[int | None]]]:
    """Return the name of each output column, and its index in each branch that has it."""
    columns: dict[object, tuple[str, list[int | None]]] = {}
    for number, branch in enumerate(branches):
        for index, field in enumerate(branch.fields):
            key = field.name.lower() if kind == "UNION_BY_NAME" else index
            _, indexes = columns.setdefault(key, (field.name, [None] * len(branches)))
            indexes[number] = index
    return list(columns.values())


def _combine(
    query: Tree, inputs: Sequence[Relation], sources: Mapping[str, list[Tree]], names: Names
) -> Relation:
    kind = query["setop_type"]
    if kind.startswith("UNION"):
        if query["setop_all"]:
            return concatenate(inputs, sources, names)
        return Deduplication([Concatenation(inputs, sources)], list(sources))
    if len(inputs) != 2:
        refuse(f"{kind} of {len(inputs)} queries at once", "put each pair into parentheses")
    is_left = names.allocate("is_left")
    rows = Concatenation(inputs, {**sources, is_left: [template("true"), template("false")]})
    counts = {
        names.allocate("left_rows"): template("count(*) FILTER ($1)", is_left),
        names.allocate("right_rows"): template("count(*) FILTER (NOT $1)", is_left),
    }
    groups = Grouping([rows], list(sources), counts)
    if query["setop_all"]:
        copies = template(f"unnest(range({_COPIES[kind]}))", *counts)
        return extend(groups, {names.allocate("copy"): copies})
    return restrict(groups, [template(_IS_KEPT[kind], *counts)])


def _index_of(term: Tree, fields: Sequence[Field], spellings: Sequence[Sequence[Tree]]) -> int:
    """Return the index of the output column that a term of ORDER BY refers to."""
    position = position_of(term, len(fields))
    if position is not None:
        return position
    matches = []
    if name := column_name(term):
        term = reference(name.lower())
        matches = [n for n, field in enumerate(fields) if field.name.lower() == name.lower()]
    if not matches:
        matches = [n for n, trees in enumerate(spellings) if any(is_same(term, t) for t in trees)]
    if len(matches) != 1:
        refuse(f"ORDER BY {tree_to_sql(term)} after this set operation", "use the column's number")
    return matches[0]
