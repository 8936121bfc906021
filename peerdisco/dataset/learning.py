"""How types that no one has declared become known: each task notes those it saw as a side result.

A later stage, or the client, joins the notes of all tasks. So no result depends on which rows
happened to share a batch or a task, and a column that no row has is an error rather than nulls.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from hashlib import blake2b

import pyarrow as pa

from peerdisco.dataset.nodes import Node
from peerdisco.dataset.schemas import conformed, unified
from peerdisco.functions.task import put


def prefix_of(node: Node) -> str:
    """How the keys of a node's notes begin. Tasks that saw the same types use the same key."""
    return f"dataset-columns:{node.number}:"


def noting(node: Node, tables: Iterable[pa.Table]) -> Iterator[pa.Table]:
    """Pass a node's tables on, and note their types at the end. Raises BadQuery."""
    seen: list[pa.Schema] = []
    for table in filter(len, tables):  # the types of empty tables are guesses
        if table.schema not in seen:
            seen = [unified([*seen, table.schema])]
        # Tasks must agree on the order of columns, and shuffle a UUID as the text that it becomes.
        yield conformed(table, seen[0]).select(sorted(seen[0].names))
    for schema in seen:
        data = schema.serialize().to_pybytes()
        put(prefix_of(node) + blake2b(data, digest_size=8).hexdigest(), data)


def learnt(notes: Iterable[bytes]) -> pa.Schema:
    """The schema that fits all notes, in the order of the one with the most columns."""
    schemas = (pa.ipc.read_schema(pa.py_buffer(note)) for note in sorted(notes))
    return unified(sorted(schemas, key=len, reverse=True))
