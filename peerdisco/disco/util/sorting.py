"""External sorting: of arbitrary elements, and of files in the record format of Disco's `sort`.

Such a record is a key, the byte 255, the pickled value with bytes 0 and 255 escaped, and the byte
0.
"""

import heapq
import os
import pickle
import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from itertools import islice
from tempfile import TemporaryFile
from typing import IO, Any, BinaryIO

import cloudpickle

from peerdisco.disco.error import DataError
from peerdisco.util import key

SORTED_AT_A_TIME = 10**6
READ_BYTES = 1 << 20
SEPARATOR = b"\xff"
END = b"\0"
ESCAPED = {b"\x01": b"\x01a", END: b"\x01b", SEPARATOR: b"\x01c"}
"""The bytes to escape. The first must be replaced first, since the others' escapes contain it."""
PLAIN = {escaped: plain for plain, escaped in ESCAPED.items()}


def dsorted(
    iterable: Iterable[Any],
    buffer_size: int = SORTED_AT_A_TIME,
    tempdir: str = ".",
    by: Callable[[Any], Any] | None = None,
) -> Iterator[Any]:
    """Sort elements on disk, and return an iterator over the sorted elements.

    Args:
        iterable: The elements, which must be picklable.
        buffer_size: The number of elements to sort in memory at a time.
        tempdir: The directory for temporary files.
        by: A function that returns an element's sort key.
    """
    elements = iter(iterable)
    runs = []
    while batch := sorted(islice(elements, int(buffer_size)), key=by):
        file = TemporaryFile(dir=tempdir)  # noqa: SIM115 - it is read after this function returns
        for element in batch:
            file.write(_pickle(element))
        file.seek(0)
        runs.append(_unpickle_all(file))
    return heapq.merge(*runs, key=by)


def disk_sort(
    worker: Any,
    input: Iterable[Any],  # noqa: A002 - Disco's name
    filename: str,
    sort_buffer_size: Any = None,
) -> Iterator[Any]:
    """Sort key-value pairs by key on disk, and return an iterator over the sorted pairs.

    Temporary files are created in the directory of `filename`. The arguments `worker` and
    `sort_buffer_size` are ignored.
    """
    del worker, sort_buffer_size
    return dsorted(input, tempdir=_directory(filename), by=key)


def unix_sort(filename: str, sort_buffer_size: Any = None) -> None:
    """Sort a file in Disco's sort format by key, in place. `sort_buffer_size` is ignored."""
    del sort_buffer_size
    with open(filename, "rb") as file:
        records = dsorted(_records(file, READ_BYTES), tempdir=_directory(filename), by=_key)
    with open(filename, "wb") as file:
        file.writelines(record + END for record in records)


def sort_reader(
    fd: BinaryIO, fname: str, read_buffer_size: int = READ_BYTES
) -> Iterator[tuple[bytes, Any]]:
    """Yield key-value pairs from a file in Disco's sort format.

    The values are unpickled, so the file must be trusted. Raises DataError if a record has no
    value.
    """
    for record in _records(fd, read_buffer_size):
        name, separator, value = record.partition(SEPARATOR)
        if not separator:
            raise DataError("Could not parse the sorted file: a record has no value", fname)
        yield name, pickle.loads(decode(value))  # noqa: S301 - the program has written it


def encode(data: bytes) -> bytes:
    """Escape the bytes that end a key or a record."""
    for plain, escaped in ESCAPED.items():
        data = data.replace(plain, escaped)
    return data


def decode(data: bytes) -> bytes:
    """Restore the bytes that `encode` escaped."""
    return re.sub(b"\x01[abc]", lambda match: PLAIN[match[0]], data)


def _records(file: BinaryIO, buffer_size: int) -> Iterator[bytes]:
    rest = b""
    while more := file.read(buffer_size):
        *whole, rest = (rest + more).split(END)
        yield from whole
    if rest:
        yield rest


def _key(record: bytes) -> bytes:
    return record.partition(SEPARATOR)[0]


def _directory(filename: str) -> str:
    return os.path.dirname(filename) or "."


def _pickle(element: Any) -> bytes:
    try:
        return pickle.dumps(element, -1)
    except pickle.PicklingError, AttributeError:  # pickle cannot import the element's class
        return bytes(cloudpickle.dumps(element))


def _unpickle_all(file: IO[bytes]) -> Iterator[Any]:
    with file, suppress(EOFError):
        while True:
            yield pickle.load(file)  # noqa: S301 - this process has written it
