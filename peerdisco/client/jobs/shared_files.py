"""Interprets `file://` URLs that name a folder or a pattern on a disk that all machines share.

The client lists the files, so it must see them under the same paths as the nodes. The URL of a
single file needs no listing, and that file may exist only on the nodes.
"""

import glob
import os
import re
from urllib.parse import unquote

from peerdisco.client.errors import BadInput, NoFiles
from peerdisco_common.urls import FILE, file_path, file_url

_QUOTED_WILDCARD = re.compile("%5B|%3F", re.IGNORECASE)
"""A quoted `[` or `?` is part of a name. A quoted `*` is not, since `Path.as_uri` quotes it."""


def shared_path(url: str) -> str:
    """Return the absolute path in a `file://` URL, or "" if the URL has no such path."""
    path = file_path(url).removeprefix("localhost")
    return path if os.path.isabs(path) else ""


def match_shared(url: str) -> list[str]:
    """Return the folder that a URL names, or the paths that it matches as a pattern.

    The list is empty for the URL of one file. Raises BadInput if there is nothing to list.
    """
    path = shared_path(url)
    if os.path.isdir(path):
        return [path]
    if not path or os.path.exists(path):
        return []
    pattern = shared_path(_QUOTED_WILDCARD.sub(lambda found: f"[{unquote(found[0])}]", url))
    matches = glob.glob(pattern, recursive=True)
    if not matches and ("*" in url or url.endswith("/")):
        raise (NoFiles if is_in_folder(pattern) else BadInput)(
            f"no file matches {url} on this machine, which lists {FILE} folders and patterns. If "
            "only the nodes have the files, pass the URL of each file, or start the program on "
            "the cluster with `peerdisco run`"
        )
    return matches


def is_in_folder(pattern: str) -> bool:
    """Return True for a pattern whose folder, up to the first wildcard, exists."""
    start, *rest = re.split(r"[*?[]", pattern, maxsplit=1)
    return bool(rest) and os.path.isdir(os.path.dirname(start) or ".")


def shared_url(path: str | os.PathLike[str]) -> str:
    """Return the URL of a listed file. Raises BadInput if no URL can name the file."""
    try:
        return file_url(os.fspath(path))
    except UnicodeError:
        raise BadInput(
            f"the name {os.fspath(path)!r} is not valid UTF-8: rename the file, or pass its "
            f"folder without {FILE}"
        ) from None
