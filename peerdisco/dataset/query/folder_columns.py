"""The partition columns of a pattern such as `'sales/**/*.parquet'`.

A query can name them, but `*` leaves them out, as `read` does for a pattern.
"""

from collections.abc import Callable, Iterator, Sequence
from urllib.parse import unquote

from peerdisco.client.jobs.inputs import TablePattern
from peerdisco.client.resolve import LazyCluster, Peer
from peerdisco.dataset.plan.nodes import Node
from peerdisco.dataset.query.grammar import refuse, walk_syntax
from peerdisco.dataset.sources.files import list_files
from peerdisco.dataset.sql.expressions import Tree
from peerdisco.dataset.tables.schemas import lowercase_names
from peerdisco.spec.writing.table_folders import PARQUET, partition_folders


def list_folder_columns(locations: Sequence[str], peer: Peer) -> list[str]:
    """Return the partition columns that the `key=value` folders of some files define.

    The result is empty unless all files are Parquet, and all have the same partition columns.
    """
    files = list_files(LazyCluster(peer), locations)
    layouts = {
        tuple(unquote(folder.partition("=")[0]) for folder in partition_folders(file.name))
        for file in files
    }
    is_parquet = all(file.name.lower().endswith(PARQUET) for file in files)
    return list(layouts.pop()) if is_parquet and len(layouts) == 1 else []


def find_added_columns(node: Node) -> list[str]:
    """Return the partition columns that were added to a file pattern's table.

    They are added only if the query names one of them.
    """
    source = node.source
    if source is None or not any(isinstance(each, TablePattern) for each in source.inputs):
        return []
    files = list(source.folders.values())
    return [name for name in files[0] if all(name in file for file in files)] if files else []


def list_mentioned_names(trees: Sequence[Tree]) -> frozenset[str]:
    """Return the lowercase names by which statements may refer to columns."""
    names: list[str] = []
    for part in walk_syntax(list(trees)):
        for field in ("column_names", "using_columns", "exclude_list", "groups"):
            names += part.get(field, ())
        if part.get("class") == "FUNCTION":  # as in `city.lower()`
            names += part["qualified_name"]["path"][:-1]
    return lowercase_names(names)


def hide_from_stars(select: Tree, find_columns: Callable[[Tree], Sequence[str]]) -> Tree:
    """Exclude some columns from every `*` in a SELECT.

    `find_columns` returns the columns to exclude for each table.
    """
    parts = list(_walk_joins(select["from_table"]))
    # A column of USING also belongs to the other table.
    merged = [name for part in parts for name in part.get("using_columns", ())]
    hidden = [
        (part["alias"] or part["table_name"], column)
        for part in parts
        if part["type"] == "BASE_TABLE"
        for column in find_columns(part)
    ]

    def hide(star: Tree) -> Tree:
        keys = [*star["qualified_exclude_list"], *(entry["key"] for entry in star["rename_list"])]
        replaced = (entry["key"] for entry in star["replace_list"])
        named = [*merged, *star["exclude_list"], *replaced, *(key["column"] for key in keys)]
        excluded = [
            {"catalog": "", "schema": "", "table": table, "column": column}
            for table, column in hidden
            if star["relation_name"].lower() in ("", table.lower())
            and column.lower() not in lowercase_names(named)
        ]
        return star | {"qualified_exclude_list": [*star["qualified_exclude_list"], *excluded]}

    items = [hide(item) if item["class"] == "STAR" else item for item in select["select_list"]]
    return select | {"select_list": items}


def check_pivoted_table(pivot: Tree, find_columns: Callable[[Tree], Sequence[str]]) -> None:
    """Refuse a PIVOT or UNPIVOT whose result would depend on which columns the query mentions."""
    tables = (part for part in _walk_joins(pivot["source"]) if part["type"] == "BASE_TABLE")
    if not pivot["groups"] and any(map(find_columns, tables)):
        refuse("PIVOT or UNPIVOT of a pattern's partition columns", "select them in a subquery")


def _walk_joins(table: Tree) -> Iterator[Tree]:
    yield table
    if table["type"] == "JOIN":
        yield from _walk_joins(table["left"])
        yield from _walk_joins(table["right"])
