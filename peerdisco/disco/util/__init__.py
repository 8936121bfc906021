"""Disco's helper functions."""

import hashlib
import random
from collections.abc import Callable, Iterable, Iterator
from functools import partial as partially
from importlib import import_module
from pathlib import Path
from typing import Any

from peerdisco.client import Job, indexes
from peerdisco.client.resolve import connect
from peerdisco.client.tagging.tagnames import default_token
from peerdisco.client.tagging.walking import expand
from peerdisco.disco import oob
from peerdisco.disco.compat import str_to_bytes
from peerdisco.disco.error import DataError, DiscoError
from peerdisco.disco.settings import peer_of
from peerdisco.disco.util.sorting import (
    decode,
    disk_sort,
    dsorted,
    encode,
    sort_reader,
    unix_sort,
)
from peerdisco.disco.util.urls import (
    localize,
    netloc,
    schemesplit,
    urljoin,
    urlresolve,
    urlsplit,
    urltoken,
)
from peerdisco.util import argcount, chainify, flatten, ilen, isiterable, iskv, key, kvgroup
from peerdisco_common.urls import DIR, JOB, RESULTS_TAG, tag_url

EXTERNAL_PROGRAM = "op"
"""The file name of the executable in a packaged external program."""


def identity(value: Any) -> Any:
    """Return the value unchanged."""
    return value


def iterify(value: Any) -> Iterable[Any]:
    """Return a collection unchanged.

    Any other value, including a string or None, becomes a one-element tuple.
    """
    return value if isiterable(value) else (value,)


def listify(value: Any) -> list[Any]:
    """Convert a collection to a list.

    Any other value, including a string or None, becomes a one-element list.
    """
    return list(iterify(value))


def kvify(entry: Any) -> tuple[Any, Any]:
    """Return a pair unchanged, and anything else as `(entry, None)`."""
    return entry if iskv(entry) else (entry, None)


def partition(iterable: Iterable[Any], fn: Callable[[Any], Any]) -> tuple[list[Any], list[Any]]:
    """Return two lists: the elements for which `fn` returns true, and the remaining elements."""
    parts: tuple[list[Any], list[Any]] = [], []
    for element in iterable:
        parts[not fn(element)].append(element)
    return parts


def shuffled(value: Any) -> list[Any]:
    """Return a new list that contains the elements in random order."""
    elements = listify(value)
    random.shuffle(elements)
    return elements


def reify(dotted_name: str, globals: dict[str, Any] | None = None) -> Any:  # noqa: A002 - Disco's
    """Import and return the object with a dotted name such as `package.module.function`.

    Any other string is evaluated with `eval` in `globals`, so never pass untrusted input.
    """
    module, _, name = dotted_name.rpartition(".")
    if module and all(part.isidentifier() for part in dotted_name.split(".")):
        return getattr(import_module(module), name)
    return eval(dotted_name, globals or {})  # noqa: S307 - the program's own text


def globalize(function: Any, names: dict[str, Any]) -> None:
    """Add `names` to a function's global variables, without replacing existing variables."""
    while isinstance(function, partially):
        function = function.func
    if hasattr(function, "__globals__"):
        for name, value in names.items():
            function.__globals__.setdefault(name, value)


def hexhash(string: str | bytes) -> str:
    """Return the first two hexadecimal digits of the string's MD5 hash."""
    return hashlib.md5(str_to_bytes(string), usedforsecurity=False).hexdigest()[:2]


def format_size(num: float) -> str:
    """Format a number of bytes for display. For example, 1536 becomes `1.5KB`."""
    for unit in (" bytes", "KB", "MB", "GB"):
        if num < 1024:
            return f"{num:3.1f}{unit}"
        num /= 1024
    return f"{num:3.1f}TB"


def msg(message: object) -> None:
    """Print a message. In a task, the message is recorded in the job's events."""
    print(message)


def err(message: str) -> None:
    """Raise DiscoError. In a task, this fails the job without a retry."""
    raise DiscoError(message)


def data_err(message: str, url: str) -> None:
    """Raise DataError for the input at `url`. In a task, this causes the task to be retried."""
    raise DataError(message, url)


def external(files: Iterable[str]) -> dict[str, bytes]:
    """Package an external program for use as a job's `map` or `reduce`.

    The first path in `files` is the executable, and the remaining paths are files that it needs.
    """
    program, *others = map(Path, files)
    return {
        EXTERNAL_PROGRAM: program.read_bytes(),
        **{path.name: path.read_bytes() for path in others},
    }


def inputlist(inputs: Iterable[Any], **_: Any) -> list[Any]:
    """Return the replica URLs of each input, expanding tags to the blobs that they contain."""
    return list(expand(connect(peer_of(None)), inputs, token=default_token(write=False)))


def inputexpand(input: Any, **_: Any) -> list[Any]:  # noqa: A002 - Disco's name
    """Expand a single input, such as a tag, to a list of replica URLs for each of its files."""
    return inputlist([input])


def deref(inputs: Iterable[Any], resolve: bool = False) -> Iterator[list[str]]:
    """Expand tags and `dir://` indexes, and yield a list of replica URLs for each file.

    If `resolve` is true, the URLs are converted to HTTP URLs.
    """
    cluster = connect(peer_of(None))
    for replicas in indexes.expand_indexes(cluster, inputlist(inputs)):
        yield indexes.replica_http_urls(cluster, replicas) if resolve else replicas


def read_index(dir: str) -> Iterator[tuple[int, str, int]]:  # noqa: A002 - Disco's name
    """Yield `(label, url, size)` for each file in the index at a `dir://` URL."""
    yield from indexes.read_index(connect(peer_of(None)), dir)


def parse_dir(dir: str, label: int | None = None) -> list[str]:  # noqa: A002 - Disco's name
    """Return the file URLs in a `dir://` index, optionally only for the partition `label`.

    Any other kind of URL is returned as a one-element list.
    """
    if not dir.startswith(DIR):
        return [dir]
    return [url for number, url, _ in sorted(read_index(dir)) if label in (None, number)]


def ispartitioned(input: Any) -> bool:  # noqa: A002 - Disco's name
    """Return True if the input is a `dir://` URL, or a non-empty list of such URLs."""
    if isiterable(input):
        return bool(input) and all(map(ispartitioned, input))
    return str(input).startswith(DIR)


def proxy_url(url: str, **_: Any) -> str:
    """Return the URL unchanged: no proxy is needed, since any node serves everything."""
    return url


def jobname(url: Any) -> str:
    """Return the name of the job that produced a result.

    Raises DiscoError if the result's URL does not identify a job.
    """
    if job := getattr(url, "job", ""):
        return str(job)
    named: str = next(iter(iterify(url)))
    if named.startswith(tag_url(RESULTS_TAG)):
        return named.removeprefix(tag_url(RESULTS_TAG))
    if named.startswith(JOB):
        return named.split("/")[3]
    raise DiscoError(
        f"cannot determine the job from the URL {named}: keep the name that Job.run sets"
    )


def save_oob(host: Any, name: str, key: str, value: str | bytes, ddfs_token: Any = None) -> None:
    """Store a side (out-of-band) result for the job `name`. Purging the job deletes the result."""
    oob.save(peer_of(host), name, key, str_to_bytes(value), ddfs_token)


def load_oob(host: Any, name: str, key: str) -> bytes | None:
    """Return the side (out-of-band) result `key` of the job `name`, or None if there is none."""
    return oob.load(Job(name, peer_of(host)), key)


__all__ = [
    "argcount",
    "chainify",
    "data_err",
    "decode",
    "deref",
    "disk_sort",
    "dsorted",
    "encode",
    "err",
    "external",
    "flatten",
    "format_size",
    "globalize",
    "hexhash",
    "identity",
    "ilen",
    "inputexpand",
    "inputlist",
    "isiterable",
    "iskv",
    "ispartitioned",
    "iterify",
    "jobname",
    "key",
    "kvgroup",
    "kvify",
    "listify",
    "load_oob",
    "localize",
    "msg",
    "netloc",
    "parse_dir",
    "partition",
    "proxy_url",
    "read_index",
    "reify",
    "save_oob",
    "schemesplit",
    "shuffled",
    "sort_reader",
    "unix_sort",
    "urljoin",
    "urlresolve",
    "urlsplit",
    "urltoken",
]
