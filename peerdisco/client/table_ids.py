"""Compares the locations of tables and files, which users can write in several ways."""

import os
import re
from contextlib import suppress

from peerdisco.client.tagging.tagnames import parse_tag
from peerdisco.spec.writing.written_output import is_tag, shown
from peerdisco_common.urls import FILE, OBJECT_STORES, TAG, file_path, is_foreign, split_chain

_SCHEMES = {"s3a": "s3", "gcs": "gs", "abfs": "az", "abfss": "az"}
"""The usual scheme of each object store, by its other schemes."""
_PASSWORD = re.compile(r"(://[^/:]*):[^/]*@")


def without_secrets(url: str) -> str:
    """Return a URL without its credentials, but with all that says which file it names.

    Unlike `shown`, this keeps a user, Azure's container, and a `?` that belongs to the path.
    """
    if not is_foreign(url) or split_chain(url)[1]:
        return shown(url)
    name = _PASSWORD.sub(r"\1@", url)
    scheme = url.partition(":")[0]
    if scheme in OBJECT_STORES:
        return name
    if query := name.partition("?")[2]:
        with suppress(ImportError, ValueError):  # Without its library, nobody reads the URL.
            from fsspec import get_filesystem_class

            system = get_filesystem_class(scheme)
            if system._strip_protocol(url).endswith(query):  # noqa: SLF001 - It needs no connection.
                return name
    return name.partition("?")[0]


def unify_scheme(location: str) -> str:
    """Return a path or URL, with one scheme for each object store."""
    scheme, separator, rest = location.partition("://")
    return _SCHEMES.get(scheme, scheme) + separator + rest if separator else location


def identify_url(url: str) -> str:
    """Return the name by which the file or folder at a URL is told apart from all others."""
    return unify_scheme(without_secrets(url))


def table_id(location: str) -> str:
    """Return a canonical identifier for a tag or folder, however its location is written."""
    if is_tag(location):
        return TAG + parse_tag(location).name
    if is_foreign(location):
        return identify_url(location).rstrip("/")
    return os.path.realpath(file_path(location) if location.startswith(FILE) else location)


def is_within(location: str, table: str) -> bool:
    """Return True if a location is a table, or a path in its folder. Both come from `table_id`."""
    return location == table or location.startswith(f"{table}/")
