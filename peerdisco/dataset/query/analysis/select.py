"""Analysis of one SELECT, whose clauses become relations in the order in which SQL applies them."""

from dataclasses import replace

from peerdisco.dataset.query.analysis.computed import ComputedColumns
from peerdisco.dataset.query.analysis.from_clause import analyze_from
from peerdisco.dataset.query.analysis.grouping import Aggregation
from peerdisco.dataset.query.analysis.modifiers import Modifiers
from peerdisco.dataset.query.analysis.resolver import Resolver, find_counted_table
from peerdisco.dataset.query.analysis.samples import apply_sample
from peerdisco.dataset.query.analysis.scopes import Context, Field, Result
from peerdisco.dataset.query.analysis.select_list import SelectList
from peerdisco.dataset.query.analysis.windows import WindowCalls
from peerdisco.dataset.query.conditions import split_condition
from peerdisco.dataset.query.relations import Columns, restrict
from peerdisco.dataset.query.row_order import extend_or_unnest
from peerdisco.dataset.query.trees import is_same, reference
from peerdisco.dataset.sql.expressions import Tree, is_random_tree, walk_tree


def analyze_select(select: Tree, context: Context) -> Result:
    """Analyze a SELECT, whose WITH queries are already in the context."""
    clauses = [select[name] for name in ("select_list", "having", "qualify", "modifiers")]
    counted = set(map(find_counted_table, walk_tree(clauses)))
    rows, scope = analyze_from(select["from_table"], context, counted)
    rows = apply_sample(rows, select["sample"], context.names)
    outputs = SelectList(select["select_list"], Resolver(context, scope))
    resolver = outputs.resolver
    if select["where_clause"]:
        rows = restrict(rows, split_condition(resolver.resolve(select["where_clause"])))

    aggregation = Aggregation(select, outputs, rows)
    windows = WindowCalls(context.names)

    def extract(tree: Tree, alias: str = "") -> Tree:
        return windows.extract(aggregation.extract(tree, alias), alias)

    def extract_conditions(clause: Tree | None, names: Resolver) -> list[Tree]:
        return split_condition(extract(names.resolve(clause))) if clause else []

    def extract_term(term: Tree) -> int | Tree:
        index = outputs.index_of(term)
        if index is not None:
            return index
        tree = resolver.resolve(term)
        # A term that repeats a random output column must not draw again.
        repeated = (number for number, value in enumerate(outputs.values) if is_same(tree, value))
        index = next(repeated, None) if is_random_tree(tree) else None
        return extract(tree) if index is None else index

    # Any of these clauses can add aggregates, so all are read before the groups are built.
    aliases = [item.name if item.has_alias else "" for item in outputs.items]
    values = list(map(extract, outputs.values, aliases))
    group_resolver = replace(resolver, group_keys=Columns(aggregation.keys))
    having = extract_conditions(select["having"], group_resolver)
    qualify = extract_conditions(select["qualify"], resolver)
    modifiers = Modifiers(select, len(values), context)
    terms = list(map(extract_term, modifiers.terms))

    rows = restrict(aggregation.relation(), having)
    rows = restrict(windows.add_to(rows), qualify)
    computed = ComputedColumns(context.names, rows.columns)
    columns = list(map(computed.add, values, aliases))
    term_columns = [
        columns[term] if isinstance(term, int) else computed.find_or_add(term) for term in terms
    ]
    rows = modifiers.apply(
        extend_or_unnest(rows, computed.definitions, context.names), term_columns
    )

    fields = [Field(item.name, column) for item, column in zip(outputs.items, columns, strict=True)]
    spellings = [[reference(item.name.lower()), item.syntax] for item in outputs.items]
    return Result(rows, fields, spellings)
