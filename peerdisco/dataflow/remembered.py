"""Encodes and decodes the values and arguments of memoized results.

See `spec/calls/remembered.py`.

Each is pickled like the result of an item, and compressed if it is large enough.
"""

import dataclasses
import pickle
from collections.abc import Iterator
from compression import zstd
from typing import Any, BinaryIO, NamedTuple

from peerdisco.dataflow.errors import CorruptRecords
from peerdisco.dataflow.reader_kinds import ReaderKind, reads
from peerdisco.dataflow.texts.zstd_frames import MAGIC
from peerdisco.dataflow.values.item_results import loader_for
from peerdisco.dataflow.values.models import DEPTH_MAX, as_plain
from peerdisco.dataflow.values.trust import loads_untrusted
from peerdisco.spec.calls.remembered import ENTRY, FILE, HEAD, records_offset
from peerdisco.spec.reports.counters import Counters

COMPRESSED_BYTES_MIN = 512
_CELL_MODULES = ("datetime", "decimal", "uuid", "numpy")
"""Columns can also hold the values of these modules."""


class Pickled(NamedTuple):
    """The pickled result of a memoized call.

    It includes the classes that are needed to load the result, and the counters of the call.

    `files` has the hashes of the files that the arguments named. They are stored among the classes.
    """

    data: bytes
    classes: dict[str, bytes]
    counters: Counters = ()
    files: tuple[tuple[str, str], ...] = ()

    @classmethod
    def decoded(cls, stored: bytes, *, trusted: bool = True) -> Pickled:
        if stored.startswith(MAGIC):
            stored = zstd.decompress(stored)
        fields: Any = (pickle.loads if trusted else loads_untrusted)(stored)
        pickled = cls(*fields)
        names = [name for name in pickled.classes if name.startswith(FILE)]
        files = [(name.removeprefix(FILE), pickled.classes.pop(name).decode()) for name in names]
        return pickled._replace(files=tuple(files)) if files else pickled

    def encoded(self) -> bytes:
        files = {FILE + name: digest.encode() for name, digest in self.files}
        stored = pickle.dumps((self.data, self.classes | files, self.counters), 5)
        return stored if len(stored) < COMPRESSED_BYTES_MIN else zstd.compress(stored, 1)

    def loaded(self, *, trusted: bool = True, placeholders: bool = False) -> Any:
        load = loader_for(self.classes, trusted=trusted, placeholders=placeholders, is_old=True)
        return load(self.data)


def read_run(
    file: BinaryIO, *, trusted: bool, placeholders: bool = False
) -> Iterator[tuple[Any, Any]]:
    """Yield an (argument, result) pair for each memoized call in a file.

    If a call had several arguments, they form a tuple. Raises CorruptRecords if the file is
    damaged.
    """
    for arguments, result in _calls(file, trusted, placeholders):
        yield arguments[0] if len(arguments) == 1 else arguments, result


def _calls(file: BinaryIO, trusted: bool, placeholders: bool) -> Iterator[tuple[Any, Any]]:
    def read(size: int) -> bytes:
        if len(data := file.read(size)) < size:
            raise CorruptRecords("the remembered results are truncated")
        return data

    def load(size: int) -> Any:
        pickled = Pickled.decoded(read(size), trusted=trusted)
        return pickled.loaded(trusted=trusted, placeholders=placeholders)

    try:
        index = read(records_offset(read(HEAD.size)) - HEAD.size)
    except ValueError as error:
        raise CorruptRecords(f"cannot read a file: {error}") from None
    for _, value_bytes, argument_bytes in ENTRY.iter_unpack(index):
        result = load(value_bytes)
        yield load(argument_bytes) if argument_bytes else (None,), result


@reads(ReaderKind.STORED)
def remembered_rows(file: BinaryIO, size: int, url: str) -> Iterator[dict[str, Any]]:
    """Yield one dictionary with the arguments and the result of each memoized call."""
    del size, url
    for (first, *others), result in _calls(file, trusted=True, placeholders=False):
        later = {f"argument{number}": argument for number, argument in enumerate(others, 2)}
        row = {"argument": first, **later, "result": result}
        yield {name: _as_data(value) for name, value in row.items()}


@reads(ReaderKind.STORED)
def shown_rows(file: BinaryIO, size: int, url: str) -> Iterator[dict[str, Any]]:
    """Yield memoized calls as table rows.

    Objects are converted to their attributes or to strings.
    """
    for row in remembered_rows(file, size, url):
        yield {name: _as_cell(value, ()) for name, value in row.items()}


def _as_cell(value: Any, parents: tuple[int, ...]) -> Any:
    if id(value) in parents or len(parents) >= DEPTH_MAX:
        return "..."
    parents = (*parents, id(value))
    if not isinstance(value, dict | list | tuple):
        value = as_plain(value)
    kind: Any = type(value)
    has_column_type = any(base.__module__ in _CELL_MODULES for base in kind.__mro__)
    if value is None or isinstance(value, (str, bytes, bytearray, int, float)) or has_column_type:
        return value
    if isinstance(value, dict):
        return {str(key): _as_cell(item, parents) for key, item in value.items()}
    if isinstance(value, list | tuple | set | frozenset):
        return [_as_cell(item, parents) for item in value]
    if kind.__repr__ is object.__repr__ and getattr(value, "__dict__", None):
        return _as_cell(vars(value), parents)
    return repr(value)


def _as_data(value: Any) -> Any:
    """Convert a pydantic model or a dataclass to a dictionary, so that a column can hold it."""
    if hasattr(type(value), "model_dump"):  # pydantic
        return value.model_dump()
    return dataclasses.asdict(value) if dataclasses.is_dataclass(type(value)) else value
