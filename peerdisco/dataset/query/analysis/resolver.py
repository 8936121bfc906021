"""Name resolution in expressions.

As in DuckDB, a name is looked up among lambda parameters, the columns of the FROM clause, its
tables, the aliases of the select list, and finally the enclosing queries.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from peerdisco.dataset.query.analysis.scopes import Context, Scope
from peerdisco.dataset.query.grammar import refuse
from peerdisco.dataset.query.relations import Columns, Subquery, columns_in
from peerdisco.dataset.query.trees import (
    arguments_of,
    function_of,
    is_aggregate,
    reference,
    string_constant,
    template,
)
from peerdisco.dataset.sql.clock import check_zone, define_clock
from peerdisco.dataset.sql.expressions import (
    Tree,
    is_date_of_clock,
    is_random_tree,
    reads_clock,
    replace_nodes,
    tree_to_sql,
)

RESOLVED = "RESOLVED"
"""The class of a node that stands for a column which is already resolved, such as one from `*`."""

_NAMING_FUNCTIONS = ("struct_pack", "struct_insert", "struct_update", "union_value")
"""Functions that name the fields of their result after their arguments."""
_SESSION_FUNCTIONS = frozenset(
    {"alias", "stats", "vector_type", "setseed", "getvariable", "txid_current", "current_setting"}
    | {"current_query", "current_query_id", "current_connection_id", "current_transaction_id"}
)
"""Functions whose result would describe a task's statement instead of the user's query."""


@dataclass(frozen=True)
class Resolver:
    """Rewrites the expressions of one clause so that they use unique column names.

    Attributes:
        aliases: For each lowercase alias of the select list, a function that resolves it.
        group_keys: In HAVING, the grouped columns. Only these take precedence over an alias.
        parameters: The unique names of the enclosing lambdas' parameters, by lowercase name.
    """

    context: Context
    scope: Scope
    aliases: Mapping[str, Callable[[], Tree]] = field(default_factory=dict)
    group_keys: Columns | None = None
    parameters: Mapping[str, str] = field(default_factory=dict)

    @property
    def inner_context(self) -> Context:
        """The context of a subquery in this clause."""
        return replace(self.context, find_outer=self._find)

    def resolve(self, tree: Tree) -> Tree:
        """Resolve the names and analyze the subqueries of an expression."""
        return replace_nodes(tree | {"alias": ""}, self._resolve_node)

    def _resolve_node(self, node: Tree) -> Tree | None:
        kind = node["class"]
        if kind == RESOLVED:
            return reference(node["column"])
        if kind == "COLUMN_REF":
            return self._resolve_column(node)
        if kind in ("FUNCTION", "WINDOW"):
            return self._resolve_call(node)
        if kind == "SUBQUERY":
            return self._resolve_subquery(node)
        if kind == "LAMBDA" and node["syntax_type"] == "LAMBDA_KEYWORD":
            return self._resolve_lambda(node)
        if kind == "STAR":
            refuse("COLUMNS or * in an expression", "name each column")
        if is_date_of_clock(node):
            check_zone("the date of the current time", self.context.now)
        return node if kind == "TYPE" else None

    def _resolve_column(self, node: Tree) -> Tree:
        found = self._find(node["column_names"])
        if found is None:
            name = ".".join(node["column_names"])
            if reads_clock(node):
                return template(define_clock(name.lower(), self.context.now))
            refuse(f"the name {name!r} in this place", "refer to a column as table.column")
        return found

    def _find(self, path: Sequence[str]) -> Tree | None:
        first = path[0].lower()
        if first in self.parameters:
            return _extract_fields(reference(self.parameters[first]), path[1:])
        is_alias = len(path) == 1 and first in self.aliases
        if is_alias and self.group_keys is not None:
            columns = (found.column for found in self.scope.visible if found.name.lower() == first)
            if self.group_keys.isdisjoint(columns):
                return self._expand_alias(first)
        if match := self.scope.find_path(path):
            return _extract_fields(reference(match[0].column), match[1])
        if len(path) == 1 and self.scope.fields_of(first):
            if is_alias:
                refuse(f"{first!r} as the name of both a table and a result", "rename one of them")
            return self._whole_row(first)
        outer = self.context.find_outer(path)
        if is_alias and outer:
            refuse(f"{first!r} as both an alias and an outer column", "rename the alias")
        if outer is None and first in self.aliases:
            return _extract_fields(self._expand_alias(first), path[1:])
        return outer

    def _expand_alias(self, alias: str) -> Tree:
        tree = self.aliases[alias]()
        if is_random_tree(tree):
            refuse(f"reusing the random result {alias!r}", "compute it in a subquery")
        return tree

    def _whole_row(self, table: str) -> Tree:
        arguments = [
            {"name": member.name, "expression": reference(member.column)}
            for member in self.scope.fields_of(table)
        ]
        return template("struct_pack()") | {"arguments": arguments}

    def _resolve_call(self, node: Tree) -> Tree:
        node = _as_plain_call(node)
        function = function_of(node)
        if reads_clock(node):
            operands = list(map(self.resolve, arguments_of(node)))
            return template(define_clock(function, self.context.now), *operands)
        if function in _SESSION_FUNCTIONS:
            refuse(f"{function}()", "each task has its own session, so pass a parameter instead")
        if function in _NAMING_FUNCTIONS:
            node = self._name_arguments(node)
        if table := find_counted_table(node):
            node = node | {"arguments": [{"name": "", "expression": self._find_marker(table)}]}
        inner = replace(self, group_keys=None) if is_aggregate(node) else self
        return {key: replace_nodes(part, inner._resolve_node) for key, part in node.items()}  # noqa: SLF001

    def _find_marker(self, table: str) -> Tree:
        columns = [marker.column for marker in self.scope.markers if marker.table == table]
        if len(columns) != 1:
            refuse(f"count({table}.*) in this place", "count a column that is never null")
        return resolved_column(columns[0])

    def _name_arguments(self, node: Tree) -> Tree:
        """Rewrite `struct_pack(a)` as `struct_pack(a := a)`, because the column may be renamed."""
        arguments = list(node["arguments"])
        first_field = 1 if function_of(node) in ("struct_insert", "struct_update") else 0
        for position, argument in enumerate(arguments[first_field:], first_field):
            name = argument["name"] or self.default_name(argument["expression"])
            arguments[position] = argument | {"name": name}
        return node | {"arguments": arguments}

    def default_name(self, tree: Tree) -> str:
        """Return the name that DuckDB gives to an expression that has no alias."""
        if tree["class"] != "COLUMN_REF":
            return tree_to_sql(tree)
        match = self.scope.find_path(tree["column_names"])
        return match[0].name if match and not match[1] else str(tree["column_names"][-1])

    def _resolve_lambda(self, node: Tree) -> Tree:
        known = self.context.lambda_names
        parameters = dict(self.parameters)
        for name in sorted(map(str.lower, columns_in(node["lhs"]))):
            if name not in known:
                known[name] = self.context.names.allocate(name)
            parameters[name] = known[name]
        inner = replace(self, parameters=parameters)
        return node | {"lhs": inner.resolve(node["lhs"]), "expr": inner.resolve(node["expr"])}

    def _resolve_subquery(self, node: Tree) -> Tree:
        result = self.context.analyze(node["subquery"]["node"], self.inner_context)
        plan = Subquery(result.relation, [output.column for output in result.fields])
        operand = node["child"] and self.resolve(node["child"])
        # The text replaces the tree, and lets GROUP BY recognize a repeated subquery.
        return node | {"subquery": tree_to_sql(node), "subquery_plan": plan, "child": operand}


def resolved_column(column: str) -> Tree:
    """Return a node for a unique column name, which `Resolver` does not look up again."""
    return {"class": RESOLVED, "type": RESOLVED, "alias": "", "column": column}


def find_counted_table(node: Tree) -> str:
    """Return the lowercase name of the table in `count(table.*)`, or "" for any other node."""
    if node.get("function_name", "").lower() != "count":
        return ""
    match arguments_of(node):
        case [{"class": "STAR", "columns": False, "relation_name": str(table)}]:
            return table.lower()
    return ""


def _as_plain_call(node: Tree) -> Tree:
    """Rewrite `x.f(y)` as `f(x, y)`, and `main.f(x)` as `f(x)`."""
    *prefix, function = node["qualified_name"]["path"]
    arguments = node["arguments"]
    if not all(part.lower() in ("main", "system", "pg_catalog") for part in prefix):
        receiver = reference("") | {"column_names": prefix}
        arguments = [{"name": "", "expression": receiver}, *arguments]
    return node | {
        "catalog": "",
        "schema": "",
        "function_name": function.lower(),
        "qualified_name": {"path": [function.lower()]},
        "arguments": arguments,
    }


def _extract_fields(tree: Tree, fields: Sequence[str]) -> Tree:
    for name in fields:
        children = [tree, string_constant(name)]
        tree = {"class": "OPERATOR", "type": "STRUCT_EXTRACT", "alias": "", "children": children}
    return tree
