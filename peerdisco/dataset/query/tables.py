"""Resolution of the table names in a query and in its views.

A name is a WITH query, or else a view, an argument, a tag (`shop.orders`) or a quoted source.
Where DuckDB would choose among several schemas, the name is refused as ambiguous.
"""

import re
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any, NoReturn

from peerdisco.dataset.plan.binding import fit_valueless_columns
from peerdisco.dataset.plan.checks.doubts import check_doubts
from peerdisco.dataset.plan.checks.hints import about_column_types
from peerdisco.dataset.plan.nodes import Node
from peerdisco.dataset.plan.python_steps import Read
from peerdisco.dataset.query.catalog import Catalog, Location
from peerdisco.dataset.query.folder_columns import (
    check_pivoted_table,
    find_added_columns,
    hide_from_stars,
    list_mentioned_names,
)
from peerdisco.dataset.query.grammar import file_format, refuse, table_path, walk_syntax
from peerdisco.dataset.query.parsing import (
    Name,
    Namespace,
    ResultColumn,
    Statement,
    ViewDefinition,
    bind_statement,
    parse_statement,
    query_to_sql,
)
from peerdisco.dataset.query.script import Script, lowercase, without_default_schema
from peerdisco.dataset.sql.bare_names import check_names_are_quoted
from peerdisco.dataset.sql.engine import quoted
from peerdisco.dataset.sql.expressions import Tree, tree_to_sql
from peerdisco.dataset.tables.schemas import lowercase_names, visible_names
from peerdisco.errors import BadQuery
from peerdisco_common.local_paths import with_slashes

_EXTENSIONS = ("csv", "tsv", "txt", "json", "jsonl", "parquet", "xlsx", "gz")


def bind_script(script: Script, catalog: Catalog) -> tuple[Tables, list[ResultColumn]]:
    """Find the tables of a script and the columns of its result, or raise BadQuery."""
    for name in script.changed:
        if catalog.find_argument(name) is not None:
            raise BadQuery(
                f"the script cannot create or drop {'.'.join(name)!r}, because that is the name of "
                "a table that was passed: rename one of them"
            )
    tables = Tables(script, catalog)
    try:
        return tables, tables.bind()
    except BadQuery:
        if tables.folder_columns:
            with suppress(BadQuery):
                widened = Tables(script, catalog, widens_inner_stars=True)
                return widened, widened.bind()
        raise


class Tables:
    """The tables and views that a script's query reads.

    With `widens_inner_stars`, a `*` in a subquery or view includes the partition columns of a file
    pattern, as `SELECT year FROM (FROM 'sales/*/*')` requires.

    Attributes:
        query: The query, in which each call such as `read_csv(...)` has become a table name.
        views: The views, each after those that it reads.
        folder_columns: For each pattern, the partition columns that `*` leaves out.
    """

    def __init__(
        self, script: Script, catalog: Catalog, *, widens_inner_stars: bool = False
    ) -> None:
        self.script = script
        self.views: dict[Name, ViewDefinition] = {}
        self.folder_columns: dict[Name, list[str]] = {}
        self._catalog = catalog
        self._widens_inner_stars = widens_inner_stars
        self._mentioned = list_mentioned_names([each.tree for each in script.statements])
        self._nodes: dict[Name, Node] = {}
        self._bound = self._nodes
        self._origins: dict[Name, Node] = {}
        self._files: set[Name] = set()
        self._found: dict[tuple[Name, Name], Name] = {}
        self._open_views: list[Name] = []
        assert script.query is not None
        self.query = self._resolve_statement(script.query, ())

    def find(self, home: Name, path: Name) -> Name:
        """Return the full name of a table that the query, or a view in the schema `home`, reads."""
        return self._found[home, path]

    def open(self, name: Name) -> Node:
        """Return the plan node for one mention of a table.

        Each mention of a Parquet table gets its own scan, with its own columns and filters. Other
        tables are shared, so that no function is called twice and no bad record is counted twice.
        """
        node = self._bound[name]
        is_parquet = node.source is not None and node.source.stored is not None
        is_cheap = is_parquet and isinstance(node.step, Read) and not node.step.declared
        return replace(node) if is_cheap and not node.is_guessed else node

    def bind(self) -> list[ResultColumn]:
        """Return the columns of the query's result, or raise BadQuery if DuckDB rejects it."""
        self._check_names()
        try:
            return fit_valueless_columns(list(self._nodes.values()), self._bind_to)
        except BadQuery as error:
            mentioned = lowercase_names(self._mentioned)
            for node in self._nodes.values() if "VARCHAR" in str(error) else ():
                check_doubts(node, mentioned & node.names)
            schemas = (node.schema for node in self._nodes.values() if node.schema)
            raise BadQuery(about_column_types(str(error), schemas, mentioned)) from None

    def _bind_to(self, nodes: Sequence[Node]) -> list[ResultColumn]:
        tables = dict(zip(self._nodes, nodes, strict=True))
        schemas = {name: node.schema for name, node in tables.items()}
        namespace = Namespace(schemas, self.views, self.script.schema)
        columns = bind_statement(self.query, self._catalog.parameters, namespace)
        self._bound = tables
        return columns

    def _check_names(self) -> None:
        """Raise BadQuery if a statement has the unquoted name of a column, such as `2020`."""
        statements = self.script.statements
        names = [name for node in self._nodes.values() for name in visible_names(node.schema)]
        names += (name for view in self.script.views.values() for name in view.columns)
        for part in walk_syntax([statement.tree for statement in statements]):
            names += (*part.get("aliases", ()), *part.get("column_name_alias", ()))
            for entry in part["entries"] if part.get("pivot_expressions") else ():
                literal = (entry["star_expr"] or {}).get("literal", {})
                names.append(entry["alias"] or literal.get("text", ""))
        outermost = _list_branches(self.query.tree["node"])
        selects = walk_syntax([self.query.tree, *(view.query.tree for view in self.views.values())])
        for select in selects:
            if "select_list" in select and not any(select is branch for branch in outermost):
                names += (item["alias"] for item in select["select_list"])
        by_lowercase = {name.lower(): name for name in names}
        for statement in statements:
            check_names_are_quoted(statement.text, statement.tree, lambda: by_lowercase)

    def _resolve_statement(self, statement: Statement, home: Name) -> Statement:
        """Open the tables of a statement, and return the form of it that DuckDB can bind."""
        qualifiers = _list_qualifiers(statement.tree)
        outermost = [] if self._open_views else _list_branches(statement.tree["node"])

        def visit(part: Any, common_tables: frozenset[str]) -> Any:
            if isinstance(part, list):
                return [visit(child, common_tables) for child in part]
            if not isinstance(part, dict):
                return part
            if file_format(part):
                return self._resolve_call(part, home)
            if part.get("type") == "BASE_TABLE":
                is_common = _is_common(part, common_tables)
                return part if is_common else self._resolve_table(part, home, qualifiers)
            result = dict(part)
            if "cte_map" in part:
                result["cte_map"] = {"map": []}
                for entry in part["cte_map"]["map"]:
                    result["cte_map"]["map"].append(visit(entry, common_tables))
                    common_tables |= {entry["key"].lower()}
            for key, value in part.items():
                if key != "cte_map":
                    result[key] = visit(value, common_tables)
            find_columns = partial(self._find_folder_columns, home, common_tables)
            if part.get("type") == "PIVOT":
                check_pivoted_table(result, find_columns)
            if part.get("type") != "SELECT_NODE":
                return result
            result["select_list"] = list(
                map(_keep_name, part["select_list"], result["select_list"])
            )
            hides = not self._widens_inner_stars or any(part is s for s in outermost)
            return hide_from_stars(result, find_columns) if hides else result

        tree = visit(statement.tree, frozenset())
        return statement if tree == statement.tree else Statement(query_to_sql(tree["node"]), tree)

    def _find_folder_columns(self, home: Name, common: Collection[str], table: Tree) -> list[str]:
        if _is_common(table, common):
            return []
        return self.folder_columns.get(self.find(home, table_path(table)), [])

    def _resolve_call(self, table: Tree, home: Name) -> Tree:
        node = self._catalog.open_call(table)
        function = table_path(table)[-1].lower()
        known = (name for name, other in self._nodes.items() if other is node)
        name = next(known, (f"{function}({len(self._nodes) + 1})",))
        self._nodes[name] = node
        self._found[home, name] = name
        mention: Tree = parse_statement(f"FROM {quoted(name[0])}").tree["node"]["from_table"]
        aliases = {
            "alias": table["alias"] or function,
            "column_name_alias": table["column_name_alias"],
            "sample": table["sample"],
        }
        return mention | aliases

    def _resolve_table(self, table: Tree, home: Name, qualifiers: Collection[str]) -> Tree:
        path = table_path(table)
        if (home, path) not in self._found:
            self._found[home, path] = self._look_up(path, home)
        # As in DuckDB, 'data/orders.csv' has the alias `orders`. It is added only if the statement
        # may use it, since it changes generated column names.
        is_file = self._found[home, path] in self._files
        if is_file and not table["alias"] and _stem(path[0]).lower() in qualifiers:
            return table | {"alias": _stem(path[0])}
        return table

    def _look_up(self, path: Name, home: Name) -> Name:
        if len(path) > 1:
            candidates = [path, without_default_schema(path)]
        else:
            candidates = [(*home, *path), (*self.script.schema, *path), path]
        names = list({lowercase(name): name for name in candidates}.values())
        known = [name for name in names if self._is_defined(name)]
        # A tag yields to an argument or a view of the same name, but not to one in another schema.
        qualified = [
            name for name in names if name[1:] and lowercase(name) not in self.script.changed
        ]
        if known:
            qualified = [name for name in qualified if not path[1:] and self._is_in_tags(name)]
        tags = {name: node for name in qualified if (node := self._catalog.open_tag(name))}
        if len(known) + len(tags) > 1:
            choices = " or ".join(".".join(("main", *name)[-2:]) for name in (*known, *tags))
            raise BadQuery(f"the table name {'.'.join(path)!r} is ambiguous: write {choices}")
        if tags:
            return self._add(*tags.popitem())
        if known:
            return self._open_defined(known[0])
        if len(path) > 1 or ("/" not in with_slashes(path[0]) and "." not in path[0]):
            self._report_missing(path, qualified)
        self._files.add(lowercase(path))
        return self._add_source(path, path[0])

    def _is_defined(self, name: Name) -> bool:
        return lowercase(name) in self.script.views or self._catalog.find_argument(name) is not None

    def _is_in_tags(self, name: Name) -> bool:
        """Return True if a table name should be looked up among the tags.

        That is the case if neither the name nor its schema is a view or an argument.
        """
        return not self._is_defined(name) and self._catalog.find_argument(name[:-1]) is None

    def _open_defined(self, written: Name) -> Name:
        name = lowercase(written)
        view = self.script.views.get(name)
        if view is None:
            value = self._catalog.find_argument(name)
            if isinstance(value, Location):
                return self._add_source(name, value)
            return self._add(name, self._catalog.open_argument(".".join(written), value))
        if name in self._open_views:
            raise BadQuery(
                f"the view {'.'.join(written)!r} reads itself, but recursive views are not "
                "supported"
            )
        if name not in self.views:
            self._open_views.append(name)
            self.views[name] = view._replace(query=self._resolve_statement(view.query, name[:-1]))
            self._open_views.pop()
        return name

    def _add_source(self, written: Name, location: str) -> Name:
        node = self._catalog.open_source(location, self._mentioned)
        name = self._add(written, node)
        if columns := find_added_columns(node):
            self.folder_columns[name] = columns
        return name

    def _add(self, written: Name, node: Node) -> Name:
        name = lowercase(written)
        if self._origins.setdefault(name, node) is not node:
            refuse("sources that differ only in letter case", "give one of them another table name")
        self._nodes.setdefault(name, node)
        return name

    def _report_missing(self, path: Name, tags: list[Name]) -> NoReturn:
        name = ".".join(path)
        names = [*self._catalog.argument_names, *map(".".join, self.script.views)]
        known = f" The tables are: {', '.join(names)}." if names else ""
        no_tag = f", and there is no tag {':'.join(tags[0])!r}" if tags else ""
        is_file = path[1:] and path[-1].lower() in _EXTENSIONS
        example = f"'{name}'" if is_file else f"'tag://{path[-1]}' or FROM './{path[-1]}'"
        raise BadQuery(
            f"the query has no table {name!r}{no_tag}.{known} Pass a dataset or a data frame under "
            f"that name, or name a source in single quotes, as in FROM {example}"
        )


def _is_common(table: Tree, common_tables: Collection[str]) -> bool:
    """Return True if a table is a WITH query, whose name never has a schema."""
    return len(table_path(table)) == 1 and table["table_name"].lower() in common_tables


def _list_qualifiers(statement: Tree) -> frozenset[str]:
    """Return the lowercase names that a statement may use as table aliases."""
    parts = list(walk_syntax(statement))
    used = {part.get("relation_name") or part.get("table", "") for part in parts}
    for part in parts:
        path = part.get("column_names") or part.get("qualified_name", {}).get("path", [])[:-1]
        used.update(path[:1])
    return lowercase_names(used - {""})


def _list_branches(query: Tree) -> list[Tree]:
    """Return a query's node, and the nodes of all branches of its set operations."""
    branches = [query]
    for branch in branches:  # The list grows during the loop.
        branches += filter(None, [branch.get("left"), branch.get("right")])
        branches += branch.get("children", ())
    return branches


def _keep_name(written: Tree, resolved: Tree) -> Tree:
    """Name an output column after its original SQL, if that calls a function like `read_csv`."""
    if written["alias"] or written["class"] == "STAR" or written == resolved:
        return resolved
    has_call = any(map(file_format, walk_syntax(written)))
    return resolved | {"alias": tree_to_sql(written)} if has_call else resolved


def _stem(source: str) -> str:
    """Return a file's name without folders and extensions, or an empty string for a pattern."""
    if re.search(r"[*?[]", source):
        return ""
    return with_slashes(source).rpartition("/")[2].lstrip(".").partition(".")[0]
