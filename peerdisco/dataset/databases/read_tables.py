"""Tracks the database tables that a scheduled run has read; see `client/steps/rewrites.py`.

PostgreSQL reports the tables that a statement has used, including those behind views. It cannot
report a missing table, and other drivers report nothing. In these cases, a table counts as read if
its name appears in a statement.
"""

import re
from collections.abc import Sequence

from peerdisco.client.steps.rewrites import note_reads, was_read
from peerdisco.dataset.databases.target import TableReport, Target

_USED = "database-table:"
_MENTIONED = "database-word:"
_POSSIBLY_USED = "database-guess:"


def note_statement(statement: str) -> None:
    """Note a statement before it runs, because it may fail for lack of a table."""
    note_reads(_MENTIONED + word for word in _split_words(statement))


def note_used_tables(statement: str, identities: Sequence[str] | None) -> None:
    """Note the tables that a statement has used. `identities` is None if they are unknown."""
    if identities is None:
        note_reads(_POSSIBLY_USED + word for word in _split_words(statement))
    else:
        note_reads(_USED + identity for identity in identities)


def was_target_read(target: Target, report: TableReport) -> bool:
    """Return True if the run may have read the table that it is about to write."""
    prefix = _POSSIBLY_USED if report.identity else _MENTIONED
    is_named = all(was_read(prefix + word) for word in _split_words(target.path[-1]))
    return is_named or was_read(_USED + report.identity)


def _split_words(text: str) -> list[str]:
    return re.findall(r"\w+", text.lower())
