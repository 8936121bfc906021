"""The select list: expansion of `*`, and the aliases and positions that other clauses refer to."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from peerdisco.dataset.query.analysis.resolver import Resolver, resolved_column
from peerdisco.dataset.query.analysis.scopes import Field, Scope
from peerdisco.dataset.query.grammar import refuse
from peerdisco.dataset.query.trees import column_name
from peerdisco.dataset.sql.expressions import Tree
from peerdisco.dataset.tables.schemas import lowercase_names


class Item(NamedTuple):
    """One output column of a SELECT. Its names are not resolved yet."""

    name: str
    syntax: Tree
    has_alias: bool


class SelectList:
    """The output columns of a SELECT.

    Attributes:
        items: The columns, after the expansion of `*`.
        values: The resolved expression of each column.
        resolver: A resolver for the other clauses, which knows all aliases.
    """

    def __init__(self, expressions: Sequence[Tree], resolver: Resolver) -> None:
        self.items = [item for tree in expressions for item in _expand(tree, resolver)]
        self.values: list[Tree] = []
        for item in self.items:
            self.values.append(resolver.resolve(item.syntax))
            if item.has_alias:
                # Each use resolves the alias again, so that its subqueries get their own columns.
                alias = {item.name.lower(): partial(resolver.resolve, item.syntax)}
                resolver = replace(resolver, aliases={**resolver.aliases, **alias})
        self.resolver = resolver

    def index_of(self, term: Tree) -> int | None:
        """Return the index of the column that a term such as `2` or `total` names, if any."""
        name = column_name(term)
        if name is None:
            return position_of(term, len(self.items))
        matches = [
            (item.has_alias, index)
            for index, item in enumerate(self.items)
            if item.name.lower() == name.lower()
        ]
        return max(matches)[1] if matches else None


def position_of(term: Tree, column_count: int) -> int | None:
    """Return the zero-based index for a term of ORDER BY or GROUP BY that is a column number."""
    if term["class"] == "PARAMETER":
        refuse("a parameter as a term of ORDER BY or GROUP BY", "name the column")
    literal = term.get("literal", {})
    if literal.get("kind") != "INTEGER":
        return None
    number = int(literal["text"])
    if number > column_count:  # DuckDB has accepted the number, so it sees more columns.
        refuse("unnest of a struct", "name each field, or call Dataset.unnest")
    return number - 1


def _expand(tree: Tree, resolver: Resolver) -> Iterator[Item]:
    if tree["class"] == "STAR":
        yield from _expand_star(tree, resolver.scope)
    else:
        yield Item(tree["alias"] or resolver.default_name(tree), tree, bool(tree["alias"]))


def _expand_star(star: Tree, scope: Scope) -> Iterator[Item]:
    if star["columns"] or star["expr"] or star["alias"]:
        refuse("COLUMNS or an alias for *", "name each column, or use * EXCLUDE (...)")
    table = star["relation_name"]
    fields = scope.fields_of(table) if table else scope.visible
    if not fields:
        refuse(f"{table}.* for a struct", "name each field, or call Dataset.unnest")
    qualifiers = [*star["qualified_exclude_list"], *(entry["key"] for entry in star["rename_list"])]
    if not table:
        _check_not_merged(qualifiers, scope)
    excluded = lowercase_names(star["exclude_list"])
    replacements = {entry["key"].lower(): entry for entry in star["replace_list"]}
    for field in fields:
        name = field.name.lower()
        if name in excluded or any(_names(key, field) for key in star["qualified_exclude_list"]):
            continue
        if name in replacements:
            Scope(fields).find(name)  # This refuses a name that occurs twice.
            yield Item(replacements[name]["key"], replacements[name]["value"], has_alias=True)
            continue
        renames = [entry["value"] for entry in star["rename_list"] if _names(entry["key"], field)]
        syntax = resolved_column(field.column)
        yield Item(renames[0] if renames else field.name, syntax, has_alias=bool(renames))


def _names(key: Tree, field: Field) -> bool:
    schemas = list(filter(None, (key["catalog"], key["schema"])))
    is_in_table = not key["table"] or (key["table"].lower() == field.table and field.is_in(schemas))
    return is_in_table and key["column"].lower() == field.name.lower()


def _check_not_merged(keys: Sequence[Tree], scope: Scope) -> None:
    for key in keys:
        namesakes = (field for field in scope.qualified if _names(key | {"table": ""}, field))
        if key["table"] and not all(field in scope.visible for field in namesakes):
            refuse("a qualified USING column in EXCLUDE or RENAME", "leave out the table's name")
