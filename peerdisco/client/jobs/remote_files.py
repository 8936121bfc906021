"""Expands an fsspec URL that is a pattern or a table's folder into the URLs of its files.

Other folders are rejected. Nodes open the files (`worker/inputs/remote_inputs.py`). They also
reject folders, which this module misses if the client lacks the library or the credentials.
"""

from collections.abc import Callable
from contextlib import suppress
from glob import has_magic

from peerdisco.client.errors import BadInput, NoFiles
from peerdisco.client.storage.folders import table_files
from peerdisco.spec.writing.written_output import WRITES
from peerdisco.stores.urls import locate
from peerdisco_common.urls import split_chain


def remote_files(url: str, in_table: Callable[[str], object] = lambda _: None) -> list[str]:
    """Expand a URL pattern or a table's folder into the URLs of its files.

    Any other URL is returned as the only item. Raises BadInput if the files cannot be listed.

    `in_table` is called with each URL that is found in the folder of a table.
    """
    if "*" in url:
        return _expand_pattern(url, in_table)
    if url.endswith("/") and _is_folder(url):  # asking about every URL would be slow
        return _list_table(url, in_table)
    return [url]


def _expand_pattern(pattern: str, in_table: Callable[[str], object]) -> list[str]:
    try:
        system, path = locate(pattern)
        system.invalidate_cache()  # fsspec reuses file systems, which keep their listings
        matches = system.glob(path, detail=True)
    except Exception as error:  # the errors of fsspec's file systems have no common base
        raise BadInput(f"cannot list {pattern}: {type(error).__name__}: {error}") from error
    urls = []
    for name, info in sorted(matches.items()):
        url = _url_of(name, pattern, path) or str(system.unstrip_protocol(name))
        if info.get("type") != "directory" and not name.endswith("/"):
            urls.append(url)
        elif name.rstrip("/").endswith(f"/{WRITES}"):
            continue
        elif not path.endswith(("**", "**/*")):  # these also match all that is in the folder
            urls += _list_table(url, in_table)
    if not urls:
        raise NoFiles(f"no file matches {pattern}")
    return urls


def _list_table(url: str, in_table: Callable[[str], object]) -> list[str]:
    """List the data files in a table's folder, as written by Spark or pandas. Raises BadInput."""
    first, chain, archive = split_chain(url)
    folder = first.removesuffix("/")
    try:
        system, path = locate(url)
        paths = [name for name in system.find(path) if not name.endswith("/")]
    except Exception as error:  # the errors of fsspec have no common base
        raise BadInput(f"cannot list {url}: {type(error).__name__}: {error}") from error
    names = [name.lstrip("/").removeprefix(path.strip("/")).lstrip("/") for name in paths]
    if not (files := table_files(folder, names)):
        raise _folder_error(url)
    urls = [f"{folder}/{name}{chain}{archive}" for name in files]
    for file_url in urls:
        in_table(file_url)
    return urls


def _url_of(match: str, pattern: str, path: str) -> str:
    """Build the URL of a matching file, keeping the pattern's host, login and archive.

    Return '' if the file system has rewritten the part of the path that contains the wildcards.
    """
    parts = path.lstrip("/").split("/")
    fixed = next((number for number, part in enumerate(parts) if has_magic(part)), len(parts) - 1)
    first, chain, archive = split_chain(pattern)
    start, wildcards, end = first.rpartition("/".join(parts[fixed:]))
    matched = "/".join(match.lstrip("/").split("/")[fixed:])
    return wildcards and start + matched + end + chain + archive


def _is_folder(url: str) -> bool:
    with suppress(Exception):
        system, path = locate(url)
        system.invalidate_cache()
        return bool(system.isdir(path))
    return False


def _folder_error(url: str) -> BadInput:
    first, chain, archive = split_chain(url)
    return BadInput(
        f"{url} is a folder; pass the files in it, as in {first.removesuffix('/')}/*{chain}"
        f"{archive}, or with ** those of its subfolders too"
    )
