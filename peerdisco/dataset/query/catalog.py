"""The tables that a query can read: arguments, tags and files. Each is opened only once."""

# This module works with the plan nodes inside datasets.
# ruff: noqa: SLF001

import re
from collections.abc import Callable, Collection, Hashable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any

import pyarrow as pa

from peerdisco.client.ddfs import DDFS
from peerdisco.client.errors import NotFound
from peerdisco.client.jobs.inputs import TablePattern
from peerdisco.client.resolve import Peer
from peerdisco.dataset.creating import from_items, read
from peerdisco.dataset.dataset import Dataset
from peerdisco.dataset.execution.running import Run
from peerdisco.dataset.plan.nodes import Node, find_loads, walk
from peerdisco.dataset.plan.python_steps import Function
from peerdisco.dataset.plan.sql_steps import Project
from peerdisco.dataset.query.file_functions import call_file_function
from peerdisco.dataset.query.folder_columns import list_folder_columns
from peerdisco.dataset.query.grammar import NAME_PARTS_MAX, refuse
from peerdisco.dataset.query.parsing import Name
from peerdisco.dataset.query.planning.nodes import add_step
from peerdisco.dataset.query.script import Script, lowercase
from peerdisco.dataset.results import Rows
from peerdisco.dataset.sources.deliveries import COLUMNS
from peerdisco.dataset.sources.folders import expand_home
from peerdisco.dataset.sources.json_lines import is_json
from peerdisco.dataset.sql.expressions import Tree, column, tree_to_sql
from peerdisco.dataset.tables.schemas import UNKNOWN, lowercase_names, visible_names
from peerdisco.errors import BadQuery
from peerdisco.spec.writing.table_folders import PARQUET
from peerdisco_common.urls import TAG

OTHER_COLUMNS = "peerdisco: other columns"
"""Stands for the columns that were not inferred. See `used_columns.py`."""

_JOBS_TAGS = "disco:"
_TAG_PART = re.compile(r"[\w@-]+", re.ASCII)
_PLAIN_TAG = re.compile(r"[a-z_]\w*(:[a-z_]\w*){1,2}", re.ASCII | re.IGNORECASE)


class Location(str):
    """A path, a pattern, a tag or a URL that the command line passes as a table."""


def may_be_table(value: object) -> bool:
    """Return False for an argument that can only be a parameter, such as a string or a number."""
    is_collection = hasattr(type(value), "__iter__") and not isinstance(value, str | bytes)
    return is_collection or is_frame(value) or hasattr(type(value), "__arrow_c_stream__")


def single_row_table() -> Node:
    """Return a table with one row, which a SELECT without FROM reads."""
    return from_items(pa.table({"single_row": pa.nulls(1)}))._table


class Catalog:
    """Opens the tables of one query.

    Attributes:
        peer: The cluster on which the query runs, unless its action names another.
        used_names: If set, only the columns with these names are inferred for JSON tables.
        narrowed: The datasets of those tables.
    """

    def __init__(
        self, arguments: Mapping[str, Any], parameters: Mapping[str, Any], peer: Peer
    ) -> None:
        self.parameters = parameters
        self._arguments = list(_flatten(arguments, ()))
        self._datasets = [value for _, value in self._arguments if isinstance(value, Dataset)]
        self.peer: Peer = peer or next((each._peer for each in self._datasets if each._peer), None)
        self._nodes: dict[Hashable, Node] = {}
        self.used_names: frozenset[str] | None = None
        self.narrowed: dict[Hashable, Dataset] = {}

    @property
    def argument_names(self) -> list[str]:
        """The dotted names of the tables among the arguments."""
        schemas = {"", *(name for name, value in self._arguments if _is_schema(value))}
        return [
            name
            for name, value in self._arguments
            if name not in schemas
            and (isinstance(value, Location) or name.rpartition(".")[0] in schemas)
        ]

    def find_argument(self, name: Name) -> Any:
        """Return the argument that has a dotted name, or None."""
        dotted = ".".join(lowercase(name))
        matches = [value for own, value in self._arguments if own.lower() == dotted]
        # A dataset wins against another kind of argument whose name differs only in case.
        matches = [value for value in matches if isinstance(value, Dataset)] or matches
        if len(matches) > 1:
            refuse("table names that differ only in letter case", "rename one of the arguments")
        return matches[0] if matches else None

    def is_passed(self, node: Node) -> bool:
        """Return True for the node of a dataset among the arguments."""
        return any(node is dataset._table for dataset in self._datasets)

    def open_argument(self, name: str, value: Any) -> Node:
        """Return the plan of a dataset, or of anything that `from_items` accepts."""
        if isinstance(value, Dataset):
            return self._open(id(value), name, lambda: value)
        if _is_schema(value):
            raise BadQuery(f"{name} is a schema: name one of its tables, as in {name}.TABLE")
        if isinstance(value, Rows):  # `from_items` would infer the types of its rows again.
            return self._open(id(value), name, lambda: from_items(value.to_arrow(), peer=self.peer))
        return self._open(id(value), name, lambda: from_items(value, peer=self.peer))

    def open_tag(self, name: Name) -> Node | None:
        """Return the plan of the tag `shop:orders` for the name `shop.orders`, if there is one."""
        tag = ":".join(name)
        if all(map(_TAG_PART.fullmatch, name)):
            for spelling in dict.fromkeys([tag, tag.lower()]):
                with suppress(NotFound):
                    return self.open_source(TAG + spelling, ())
        return None

    def open_source(self, location: str, mentioned: Collection[str]) -> Node:
        """Return the plan that reads a path, a pattern or a URL.

        For a Parquet pattern, the partition columns are included only if the query names one of
        them, as listed in `mentioned`.
        """
        location = str(expand_home(location))

        def read_source() -> Dataset:
            is_pattern = re.search(r"[*?[]", location) and location.endswith(("*", *PARQUET))
            columns = list_folder_columns([location], self.peer) if is_pattern and mentioned else ()
            is_wanted = not lowercase_names(columns).isdisjoint(mentioned)
            return read(TablePattern(location) if is_wanted else location, peer=self.peer)

        return self._open(location, location, read_source)

    def open_call(self, table: Tree) -> Node:
        """Return the plan of a call such as `read_csv(...)`."""
        text = tree_to_sql(table["function"])
        return self._open(
            (text,), text, lambda: call_file_function(table, self.parameters, self.peer)
        )

    def list_tables(self, script: Script) -> list[str]:
        """Return the sorted names of the arguments, views and tags, as FROM accepts them."""
        tags = (tag for tag in DDFS(self.peer).list() if not tag.startswith(_JOBS_TAGS))
        names = {
            *self.argument_names,
            *map(".".join, script.views),
            *(
                tag.replace(":", ".") if _PLAIN_TAG.fullmatch(tag) else f"'{TAG}{tag}'"
                for tag in tags
            ),
        }
        prefix = "".join(f"{part}." for part in lowercase(script.schema))
        return sorted(name for name in names if name.lower().startswith(prefix))

    def end_trial(self, *, needs_others: bool) -> None:
        """Remove the placeholder from each narrowed table, or infer its other columns later."""
        self.used_names = None
        for key in self.narrowed:
            node = self._nodes.pop(key)
            if not needs_others:
                # The files still contain the other columns, so a step has to drop them.
                names = (name for name in visible_names(node.schema) if name != OTHER_COLUMNS)
                selection = Project({name: column(name) for name in names}, keeps_others=False)
                self._nodes[key] = add_step(selection, node)

    def _open(self, key: Hashable, name: str, create: Callable[[], Dataset]) -> Node:
        if key in self._nodes:
            return self._nodes[key]
        dataset = self.narrowed[key] if key in self.narrowed else create()
        if self.used_names is None or not is_json(dataset._node.source):
            node = _typed_node(name, dataset)
        else:
            node = _narrowed_node(dataset, self.used_names)
            self.narrowed[key] = dataset
        return self._nodes.setdefault(key, node)


def _flatten(arguments: Mapping[Any, Any], schema: Name) -> Iterator[tuple[str, Any]]:
    """Yield each argument and each member of a mapping, with its dotted name."""
    for key, value in arguments.items():
        name = (*schema, str(key))
        yield ".".join(name), value
        if isinstance(value, Mapping) and len(name) < NAME_PARTS_MAX:
            yield from _flatten(value, name)


def _is_schema(value: object) -> bool:
    """Return True for a mapping of tables, and False for a mapping of columns."""
    return isinstance(value, Mapping) and any(
        is_frame(member) or isinstance(member, Mapping) for member in value.values()
    )


def is_frame(value: object) -> bool:
    """Return True for a dataset, a data frame or an Arrow table."""
    # The type is asked, because the attribute of a lazy frame may compute something.
    return any(hasattr(type(value), name) for name in ("columns", "schema"))


def _narrowed_node(dataset: Dataset, names: frozenset[str]) -> Node:
    """Return the plan of a JSON table, with only some columns and a placeholder for the others."""
    no_rows = replace(dataset.sample(0, seed=0)._table, wanted=sorted(names))
    schema = Run(dataset._peer, {}).result(no_rows).schema
    fields = [(name, schema.field(name).type) for name in visible_names(schema)]
    return replace(dataset._table, schema=pa.schema([*fields, (OTHER_COLUMNS, pa.null())]))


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
    if UNKNOWN in node.names and find_loads(node) and node.names - {UNKNOWN, *COLUMNS}:
        # A load without files knows only the columns of its `schema=`.
        node = replace(node, schema=pa.schema(f for f in node.schema or () if f.name != UNKNOWN))
    if UNKNOWN in node.names:
        raise BadQuery(
            f"the table {name!r} has no rows, so its columns are unknown: pass schema= where the "
            "table is read or created"
        )
    return node
