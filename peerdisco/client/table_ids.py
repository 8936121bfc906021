"""Compares the locations of tables, which users can write in several ways."""

import os

from peerdisco.client.tagging.tagnames import parse_tag
from peerdisco.spec.writing.written_output import is_tag, shown
from peerdisco_common.urls import FILE, TAG, file_path, is_foreign


def table_id(location: str) -> str:
    """Return a canonical identifier for a tag or folder, however its location is written."""
    if is_tag(location):
        return TAG + parse_tag(location).name
    if is_foreign(location):
        return shown(location).rstrip("/")
    return os.path.realpath(file_path(location) if location.startswith(FILE) else location)


def is_within(location: str, table: str) -> bool:
    """Return True if a location is a table, or a path in its folder. Both come from `table_id`."""
    return location == table or location.startswith(f"{table}/")
