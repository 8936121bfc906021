"""Disco's helper functions."""

from __future__ import annotations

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
    """The value if it is a collection, else a tuple that holds only the value."""
    return value if isiterable(value) else (value,)


def listify(value: Any) -> list[Any]:
    """Return a collection as a list, and any other value as a list of one."""
    return list(iterify(value))


def kvify(entry: Any) -> tuple[Any, Any]:
    """Return a pair unchanged, and anything else as `(entry, None)`."""
    return entry if iskv(entry) else (entry, None)


def partition(iterable: Iterable[Any], fn: Callable[[Any], Any]) -> tuple[list[Any], list[Any]]:
    """The elements for which `fn` is true, and the others."""
    parts: tuple[list[Any], list[Any]] = [], []
    for element in iterable:
        parts[not fn(element)].append(element)
    return parts


def shuffled(value: Any) -> list[Any]:
    """The elements in random order."""
    elements = listify(value)
    random.shuffle(elements)
    return elements


def reify(dotted_name: str, globals: dict[str, Any] | None = None) -> Any:  # noqa: A002 - Disco's
    """The object with a dotted name such as `package.module.function`, or a Python literal."""
    module, _, name = dotted_name.rpartition(".")
    if module and all(part.isidentifier() for part in dotted_name.split(".")):
        return getattr(import_module(module), name)
    return eval(dotted_name, globals or {})  # noqa: S307 - the program's own text


def globalize(function: Any, names: dict[str, Any]) -> None:
    """Give a function global names that it lacks."""
    while isinstance(function, partially):
        function = function.func
    for name, value in names.items() if hasattr(function, "__globals__") else ():
        function.__globals__.setdefault(name, value)


def hexhash(string: str | bytes) -> str:
    """A hash of two hexadecimal digits."""
    data = string if isinstance(string, bytes) else string.encode()
    return hashlib.md5(data, usedforsecurity=False).hexdigest()[:2]


def format_size(num: float) -> str:
    """A number of bytes in human-readable form."""
    for unit in (" bytes", "KB", "MB", "GB"):
        if num < 1024:
            return f"{num:3.1f}{unit}"
        num /= 1024
    return f"{num:3.1f}TB"


def msg(message: object) -> None:
    """Print a message, which becomes an event of the job."""
    print(message)


def err(message: str) -> None:
    """Fail the job."""
    raise DiscoError(message)


def data_err(message: str, url: str) -> None:
    """Fail this attempt, so that the task is retried."""
    raise DataError(message, url)


def external(files: Iterable[str]) -> dict[str, bytes]:
    """Package a program as `map` or `reduce`: the first file, and the others that it needs."""
    program, *others = map(Path, files)
    return {
        EXTERNAL_PROGRAM: program.read_bytes(),
        **{one.name: one.read_bytes() for one in others},
    }


def inputlist(inputs: Iterable[Any], **_: Any) -> list[Any]:
    """The URLs of inputs, each with its replicas; tags are expanded."""
    return list(expand(connect(peer_of(None)), inputs, token=default_token(write=False)))


def inputexpand(input: Any, **_: Any) -> list[Any]:  # noqa: A002 - Disco's name
    """The URLs that one input stands for."""
    return inputlist([input])


def deref(inputs: Iterable[Any], resolve: bool = False) -> Iterator[list[str]]:
    """The URLs of the replicas of each input; with `resolve`, as HTTP URLs."""
    cluster = connect(peer_of(None))
    for replicas in indexes.expand_indexes(cluster, inputlist(inputs)):
        yield indexes.resolved(cluster, replicas) if resolve else replicas


def read_index(dir: str) -> Iterator[tuple[int, str, int]]:  # noqa: A002 - Disco's name
    """(label, URL, size) of each file that a `dir://` URL names."""
    yield from indexes.read_index(connect(peer_of(None)), dir)


def parse_dir(dir: str, label: int | None = None) -> list[str]:  # noqa: A002 - Disco's name
    """The files that a `dir://` URL names, of one label or all; any other URL is a file itself."""
    if not dir.startswith(DIR):
        return [dir]
    return [url for number, url, _ in sorted(read_index(dir)) if label in (None, number)]


def ispartitioned(input: Any) -> bool:  # noqa: A002 - Disco's name
    """Whether an input, or each of a list of inputs, is a `dir://` URL of partitions."""
    if isiterable(input):
        return bool(input) and all(map(ispartitioned, input))
    return str(input).startswith(DIR)


def proxy_url(url: str, **_: Any) -> str:
    """Return the URL unchanged: no proxy is needed, since any node serves everything."""
    return url


def jobname(url: Any) -> str:
    """Return the name of the job that made a result. Raises DiscoError if the URL lacks it."""
    if job := getattr(url, "job", ""):
        return str(job)
    named: str = next(iter(iterify(url)))
    if named.startswith(tag_url(RESULTS_TAG)):
        return named.removeprefix(tag_url(RESULTS_TAG))
    if named.startswith(JOB):
        return named.split("/")[3]
    raise DiscoError(f"{named} does not name its job: keep the name that Job.run sets")


def save_oob(host: Any, name: str, key: str, value: str | bytes, ddfs_token: Any = None) -> None:
    """Save a value among the side results of a job, until the job is purged."""
    oob.save(peer_of(host), name, key, str_to_bytes(value), ddfs_token)


def load_oob(host: Any, name: str, key: str) -> bytes | None:
    """A side result of any job, or None if the key is unknown."""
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
