"""The tables of a query: datasets from keyword arguments, and sources that the text names."""

# This module works with the plan nodes inside datasets.
# ruff: noqa: SLF001

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, NoReturn

import pyarrow as pa

from peerdisco.client.resolve import Peer
from peerdisco.dataset.dataset import Dataset, from_items, read
from peerdisco.dataset.plan.nodes import Node, walk
from peerdisco.dataset.plan.python_steps import Function, Read
from peerdisco.dataset.query.grammar import refuse, table_mentions, walk_syntax
from peerdisco.dataset.sql.expressions import Tree
from peerdisco.dataset.tables.schemas import UNKNOWN, lowercase_names
from peerdisco.errors import BadQuery
from peerdisco_common.local_paths import with_slashes


class Tables:
    """The tables that one statement mentions.

    Attributes:
        peer: The cluster on which the query runs, unless its action names another.
    """

    def __init__(self, statement: Tree, datasets: Mapping[str, Dataset], peer: Peer) -> None:
        peers = (table._peer for table in datasets.values() if table._peer)
        self.peer: Peer = peer or next(peers, None)
        self._datasets = {name.lower(): dataset for name, dataset in datasets.items()}
        self._nodes: dict[str, Node] = {}
        if len(self._datasets) < len(datasets):
            refuse("table names that differ only in letter case", "rename one of the arguments")
        common_tables = _common_table_names(statement)
        for name in dict.fromkeys(table_mentions(statement)):
            key = name.lower()
            if key in self._datasets:
                self._nodes[key] = self._nodes.get(key) or _typed_node(name, self._datasets[key])
            elif key not in common_tables:
                self._nodes[key] = self._read(name)

    @property
    def schemas(self) -> dict[str, pa.Schema]:
        """The columns of each table."""
        return {name: node.schema for name, node in self._nodes.items()}

    @property
    def unsampled_columns(self) -> list[str]:
        """The CSV columns that count as strings only because the sample has no values for them."""
        steps = (node.step for node in walk(*self._nodes.values()))
        return sorted({name for step in steps if isinstance(step, Read) for name in step.unseen})

    def with_file_aliases(self, statement: Tree) -> Tree:
        """Give `FROM 'data/orders.csv'` the alias `orders`, as DuckDB does.

        Only aliases that the statement may use are added, since they change generated column names.
        """
        parts = list(walk_syntax(statement))
        used = {part.get("relation_name") or part.get("table", "") for part in parts}
        for part in parts:
            path = part.get("column_names") or part.get("qualified_name", {}).get("path", [])[:-1]
            used.update(path[:1])
        names = lowercase_names(used)
        sources = self._nodes.keys() - self._datasets.keys()

        def add_aliases(part: Any) -> Any:
            if isinstance(part, list):
                return list(map(add_aliases, part))
            if not isinstance(part, dict):
                return part
            source = part.get("table_name", "")
            if source.lower() in sources and not part["alias"] and _stem(source).lower() in names:
                return part | {"alias": _stem(source)}
            return {key: add_aliases(value) for key, value in part.items()}

        aliased: Tree = add_aliases(statement) if sources else statement
        return aliased

    def open(self, name: str) -> Node:
        """Return the plan node for one mention of a table.

        Each mention of a Parquet table gets its own scan, with its own columns and filters. Other
        tables are shared, so that no function is called twice and no bad record is counted twice.
        """
        node = self._nodes.get(name.lower()) or self._report_missing(name)
        is_parquet = node.source is not None and node.source.stored is not None
        is_cheap = is_parquet and isinstance(node.step, Read) and not node.step.declared
        return replace(node) if is_cheap and not node.is_guessed else node

    def _read(self, name: str) -> Node:
        if "/" not in with_slashes(name) and "." not in name:
            self._report_missing(name)
        if name.lower() in self._nodes:
            refuse("paths that differ only in letter case", f"pass read({name!r}) as a table")
        return _typed_node(name, read(name, peer=self.peer))

    def _report_missing(self, name: str) -> NoReturn:
        known = f" The tables are: {', '.join(self._datasets)}." if self._datasets else ""
        raise BadQuery(
            f"the query has no table {name!r}.{known} Pass a dataset under that name, or name a "
            f"source in single quotes, as in FROM 'tag://{name}' or FROM './{name}'"
        )


def single_row_table() -> Node:
    """Return a table with one row, which a SELECT without FROM reads."""
    return from_items(pa.table({"single_row": pa.nulls(1)}))._table


def _stem(source: str) -> str:
    """Return a file's name without folders and extensions, or an empty string for a pattern."""
    if re.search(r"[*?[]", source):
        return ""
    return with_slashes(source).rpartition("/")[2].lstrip(".").partition(".")[0]


def _common_table_names(statement: Tree) -> frozenset[str]:
    clauses = (node["cte_map"]["map"] for node in walk_syntax(statement) if "cte_map" in node)
    return lowercase_names(entry["key"] for clause in clauses for entry in clause)


def _typed_node(name: str, dataset: Dataset) -> Node:
    """Return the plan of a table with its schema. For JSON files, a job has to infer that."""
    node = dataset._table
    if node.schema is None:
        if any(isinstance(upstream.step, Function) for upstream in walk(node)):
            raise BadQuery(
                f"the columns of the table {name!r} are unknown until its Python function has run: "
                "pass schema= to the last step that has a function, or call persist() first"
            )
        node = replace(node, schema=dataset.schema)
    if UNKNOWN in node.names:
        raise BadQuery(
            f"the table {name!r} has no rows, so its columns are unknown: pass schema= where it is "
            "read or made"
        )
    return node
