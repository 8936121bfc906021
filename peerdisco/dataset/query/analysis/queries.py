"""The entry point of the analysis, the WITH clause, and views."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import cached_property

from peerdisco.dataset.query.analysis.from_clause import rename_fields
from peerdisco.dataset.query.analysis.scopes import Context, Field, Result
from peerdisco.dataset.query.analysis.select import analyze_select
from peerdisco.dataset.query.analysis.set_operations import analyze_set_operation
from peerdisco.dataset.query.grammar import table_mentions
from peerdisco.dataset.query.parsing import ViewDefinition
from peerdisco.dataset.query.relations import AMBIGUOUS, Columns, Extension, View
from peerdisco.dataset.query.row_order import row_order
from peerdisco.dataset.sql.expressions import Tree


def analyze_query(query: Tree, context: Context) -> Result:
    """Convert the syntax tree of a query, which DuckDB has accepted, to a relation."""
    entries = query["cte_map"]["map"]
    mentions = [name.lower() for name in table_mentions(query)] if entries else []
    for entry in entries:
        name = entry["key"].lower()
        table = _CommonTable(entry["value"], context, is_repeated=mentions.count(name) > 1)
        context = replace(context, common_tables={**context.common_tables, name: table.mention})
    if query["type"] == "SELECT_NODE":
        return analyze_select(query, context)
    return analyze_set_operation(query, context)


def prepare_view(view: ViewDefinition, context: Context) -> Callable[[str], Result]:
    """Return a function that analyzes one reference to a view or a temporary table."""
    definition = {
        "query_node": view.query.tree["node"],
        "aliases": view.columns,
        "materialized": "CTE_MATERIALIZE_ALWAYS" if view.is_table else "CTE_MATERIALIZE_NEVER",
    }
    return _CommonTable(definition, context, is_repeated=True).mention


@dataclass
class _CommonTable:
    """A WITH query. If it is mentioned several times, all mentions read the same rows."""

    definition: Tree
    context: Context
    is_repeated: bool

    def mention(self, alias: str) -> Result:
        if not self.is_repeated or self.definition["materialized"] == "CTE_MATERIALIZE_NEVER":
            return self._analyze()
        fields = []
        sources = {}
        for field in self._shared.fields:
            column = self.context.names.allocate(field.name, alias)
            fields.append(Field(field.name, column))
            sources[column] = field.column
        keys = (key.column for key in row_order(self._shared.relation).keys if key != AMBIGUOUS)
        further = [name for name in dict.fromkeys(keys) if name not in sources.values()]
        sources |= {self.context.names.allocate(name, alias): name for name in further}
        view = View(
            [self._shared.relation], sources, is_shared=True, order_columns=Columns(further)
        )
        return Result(view, fields)

    @cached_property
    def _shared(self) -> Result:
        return self._analyze()

    def _analyze(self) -> Result:
        result = analyze_query(self.definition["query_node"], self.context)
        relation = result.relation
        if self.definition["materialized"] == "CTE_MATERIALIZE_ALWAYS":
            relation = Extension([relation], {})  # This keeps outer joins and conditions out.
        return Result(relation, rename_fields(result.fields, self.definition["aliases"]))
