"""Detects when rows are written to the same database table that they were computed from.

A schedule repeats such an append without asking, so a doubtful case must count as unrelated. A
table therefore counts as read only if a statement names it plainly after FROM or JOIN.
"""

import hashlib
import re

from peerdisco.dataset.databases.address import Address
from peerdisco.dataset.databases.target import Target
from peerdisco.dataset.plan.nodes import Node
from peerdisco.dataset.sources.listing import Listing
from peerdisco.dataset.writes.repeating import is_filtered_by

_STRING_OR_COMMENT = re.compile(r"'[^']*'|--[^\n]*|/\*.*?\*/", re.DOTALL)
_NAME = r'(?:"[^"]+"|\w+)'
_TABLE = re.compile(
    rf"(?<!distinct )\b(?:from|join) ({_NAME}(?:\.{_NAME})?)(?![\w.]| ?\()", re.IGNORECASE
)
_COMMON_TABLE = re.compile(
    rf"({_NAME})(?: ?\([^()]*\))? as (?:not )?(?:materialized ?)?\(", re.IGNORECASE
)


def list_read_tables(address: Address, statement: str) -> list[Listing]:
    """Return a `Listing` for each database table that a SQL statement visibly reads.

    These listings contain no files.
    """
    text = " ".join(_STRING_OR_COMMENT.sub(" ", statement).split())
    common_tables = set(map(_split_name, _COMMON_TABLE.findall(text)))
    paths = set(map(_split_name, _TABLE.findall(text))) - common_tables
    # The server has run the statement, so it is unknown how each table was used.
    return [
        Listing(identify_table(address, path), frozenset(), has_filtered=True)
        for path in sorted(paths)
    ]


def is_repeatable(rows: Node, target: Target) -> bool:
    """Return True if the rows to write are filtered by a `read_sql` of the target table.

    Such a write can exclude the rows that the table already has.
    """
    return is_filtered_by(rows, identify_table(target.address, target.path))


def _split_name(name: str) -> tuple[str, ...]:
    """Split a qualified name into its parts. As in PostgreSQL, only quotes preserve capitals."""
    parts = re.findall(_NAME, name)
    return tuple(part[1:-1] if part.startswith('"') else part.lower() for part in parts)


def identify_table(address: Address, path: tuple[str, ...]) -> str:
    """Return the identifier of a database table in a `Listing`."""
    return "database:" + hashlib.sha256(ascii((address, path)).encode()).hexdigest()
