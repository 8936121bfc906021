"""Writes the results of a batch of calls, capturing each result as soon as its call ends.

A result is the value that the function has returned, or the exception that it has raised.

The format is described in `peerdisco/dataflow/values/item_results.py`, which reads it.
"""

import copyreg
import pickle
import zlib
from compression import zstd
from contextlib import suppress
from types import FunctionType, SimpleNamespace
from typing import Any, BinaryIO

from peerdisco.dataflow.record_stream import (
    BATCH_BYTES_MAX,
    BATCH_BYTES_TARGET,
    ITEMS,
    ITEMS_MAGIC,
    RecordWriter,
    framed,
)
from peerdisco.dataflow.values.exceptions import builtin_base, rebuilt
from peerdisco.dataflow.values.item_results import Raised
from peerdisco.dataflow.values.program_values import find_loaded
from peerdisco.items.kinds import SCALARS
from peerdisco.program import cloudpickle_internals as internals
from peerdisco.program import enums, type_pickling
from peerdisco.program.cloudpickle_internals import CallOnLoad
from peerdisco.spec.reports.masking import Mask
from peerdisco.worker.failure import LimitedBuffer, as_data, last_line, plain_attributes
from peerdisco.worker.stored_errors import content_of, without_credentials

RESULT_BYTES_MAX = BATCH_BYTES_MAX - (16 << 20)
"""The largest pickled result; it shares its frame with a few others."""

CLASS_BYTES_MAX = 64 << 10
"""A larger class, with the globals of its methods, is not sent to programs that lack it."""

CLASSES_MAX = 100

PLAIN_TEXT_MAX = 64 << 10
"""A longer text is pickled by itself, like any object."""

PLAIN_TUPLE_MAX = 16

RENEWED_AFTER_BYTES = 4 << 10
"""After a larger result the pickler is replaced, since clearing its grown memo is slow."""


class ResultWriter:
    """Writes the results of consecutive items, starting with item `first`, to a record stream.

    Attributes:
        values: The results in the current frame. Append numbers and None to it, and `add` all else.
        size: Bytes so far, before compression.
        failures: Items that have no value.
        counts: The task's counters.
        counted: Their values before the frame and after each item; see `counts.py`.
    """

    def __init__(self, file: BinaryIO, first: int, counts: dict[str, int] | None = None) -> None:
        self._writer = RecordWriter(file, ITEMS_MAGIC)
        self._compressor = zstd.ZstdCompressor(1)
        self._first = first
        self._pickles: dict[int, bytes] = {}
        self._raised: dict[int, Raised] = {}
        self._pickler = ResultPickles()
        self._classes = self._pickler.classes
        self._flushed_size = 0
        self._failed = bytearray()
        self.values: list[Any] = []
        self.size = self.failures = 0
        self.counts = {} if counts is None else counts
        self.counted = [tuple(self.counts.values())]

    @property
    def count(self) -> int:
        return self._writer.records + len(self.values)

    def add(self, value: Any) -> bool:
        """Add a call's return value, and return True if the current frame of results is full.

        If the value cannot be pickled, nothing is added.
        """
        kind = type(value)
        if ((kind is str or kind is bytes) and len(value) < PLAIN_TEXT_MAX) or (
            kind is tuple and len(value) < PLAIN_TUPLE_MAX and SCALARS.issuperset(map(type, value))
        ):
            self.values.append(value)
        else:
            value = self._pickles[len(self.values)] = self._pickler.dumps(value)
            self.values.append(None)
        self.size += len(value)
        return self.size - self._flushed_size >= BATCH_BYTES_TARGET

    def add_pickled(self, data: bytes, classes: dict[str, bytes]) -> bool:
        """Add an already pickled value, together with the classes that it needs.

        Returns True if the current frame of results is full.
        """
        self._pickles[len(self.values)] = data
        self.values.append(None)
        self._classes |= classes
        self.size += len(data)
        return self.size - self._flushed_size >= BATCH_BYTES_TARGET

    def mark_failed(self) -> None:
        """Mark the last item as failed, so that a resuming map runs it again."""
        self._failed += bytes(self.count - 1 - len(self._failed)) + b"\1"

    def failed(self) -> bytes:
        """Return compressed flags for the failed items, as `DoneBatch` stores them."""
        return zlib.compress(self._failed.ljust(self.count, b"\0")) if self._failed else b""

    def add_failure(self, error: BaseException, trace: str) -> bool:
        """Add a call's exception, keeping as much of it as can be pickled.

        Returns True if the current frame of results is full.
        """
        line = last_line(error)
        pickled = b""
        arguments, attributes = content_of(without_credentials(error))
        for form in (
            error,
            CallOnLoad(rebuilt, (type(error), arguments, plain_attributes(attributes))),
            CallOnLoad(rebuilt, (type(error), (line.partition(": ")[2],), {})),
        ):
            with suppress(BaseException):
                pickled = self._pickler.dumps(form)
                break
        raised = Mask.current.apply((line, trace, pickled, as_data(error)))
        self._raised[len(self.values)] = raised
        self.values.append(None)
        self.failures += 1
        self.mark_failed()
        self.size += sum(map(len, raised))
        return self.size - self._flushed_size >= BATCH_BYTES_TARGET

    def flush(self) -> None:
        """Write the current frame. Raises OSError."""
        if not self.values:
            return
        first = self._first + self._writer.records
        data = pickle.dumps((first, self.values, self._pickles, self._raised, self._classes), 5)
        if len(self.counted) > 1:
            data += pickle.dumps((list(self.counts), self.counted), 5)
            del self.counted[:-1]
        count = len(self.values)
        for held in (self.values, self._pickles, self._raised):
            held.clear()
        self._pickler.clear()
        stored = self._compressor.compress(data, zstd.ZstdCompressor.FLUSH_FRAME)
        self._writer.write_framed(*framed(ITEMS, stored, count))
        # `size` has not counted the numbers, which may be long.
        self._flushed_size = self.size = max(self.size, self._flushed_size + len(data))

    def finish(self) -> int:
        """Write the last frame, and return the size of the file."""
        self.flush()
        self._writer.finish()
        return self._writer.size


class ResultPickles:
    """Pickles results one by one.

    Attributes:
        classes: The program's classes in the results so far, of which pickles have only skeletons.
    """

    def __init__(self) -> None:
        self.classes: dict[str, bytes] = {}
        self._reductions: dict[int, tuple[type, Any]] = {}
        self._parts: list[bytes] = []
        self._pickler: _ResultPickler | None = None

    def clear(self) -> None:
        self.classes.clear()
        self._reductions.clear()

    def of(self, value: object) -> tuple[bytes, dict[str, bytes]]:
        """Pickle a value, and return the pickle with the pickled classes that it needs."""
        if len(self.classes) > CLASSES_MAX:
            self.clear()
        data = self.dumps(value)
        return data, {key: whole for key, whole in self.classes.items() if key.encode() in data}

    def dumps(self, value: object) -> bytes:
        parts = self._parts
        pickler = self._pickler or _ResultPickler(parts, self.classes, self._reductions)
        self._pickler = None
        try:
            pickle.Pickler.dump(pickler, value)
            data = b"".join(parts)
        finally:
            parts.clear()
            pickler.clear_memo()
        if len(data) < RENEWED_AFTER_BYTES:
            self._pickler = pickler
        elif len(data) > RESULT_BYTES_MAX:
            raise ValueError(
                f"the result takes {len(data) >> 20} MiB, and the limit is "
                f"{RESULT_BYTES_MAX >> 20} MiB: write it to a file or a tag, and return the name"
            )
        return data


class _ResultPickler(type_pickling.Pickler):
    """A pickler for results that stores the user's class definitions separately.

    The pickle contains only a skeleton of each class. The complete classes are put into `classes`.
    """

    def __init__(
        self, parts: list[bytes], classes: dict[str, bytes], reductions: dict[int, tuple[type, Any]]
    ) -> None:
        super().__init__(SimpleNamespace(write=parts.append), 5)
        self._classes = classes
        self._reductions = reductions

    def reducer_override(self, value: Any) -> Any:
        kind = type(value)
        if issubclass(kind, type):
            if id(value) not in self._reductions:
                self._reductions[id(value)] = value, self._reduce_class(value)
            return self._reductions[id(value)][1]
        if issubclass(kind, BaseException):  # raised, or returned as a value
            cleaned = without_credentials(value)
            if cleaned is not value or _has_only_own_constructor(kind):
                return rebuilt, (type(cleaned), *content_of(cleaned))
        return super().reducer_override(value)

    def _reduce_class(self, kind: type) -> Any:
        reduced = super().reducer_override(kind)
        if not isinstance(reduced, tuple) or reduced[0].__name__ not in internals.MAKE_TYPES:
            return reduced
        key = reduced[1][-2]
        name = kind.__qualname__
        if find_loaded(kind.__module__, name) is not kind:
            name = f"<locals>.{kind.__name__}"  # a reader's class of that name is another one
        self._classes[key] = b""
        with suppress(Exception):  # only programs other than the submitting one need the class
            enums.Pickler(whole := LimitedBuffer(CLASS_BYTES_MAX), 5).dump(kind)
            self._classes[key] = whole.getvalue()
        make = internals.function(internals.MAKE_CLASS)
        return make, (None, name, (), {"__module__": kind.__module__}, key, None)


def _has_only_own_constructor(kind: type[BaseException]) -> bool:
    """Return True if unpickling would call a custom constructor that may not accept `args`."""
    base = builtin_base(kind)
    methods = ("__reduce__", "__reduce_ex__", "__setstate__")
    return (
        isinstance(kind.__init__, FunctionType)
        and all(getattr(kind, name) is getattr(base, name) for name in methods)
        and kind not in copyreg.dispatch_table
        and not any(vars(ancestor).get("__slots__") for ancestor in kind.__mro__)
    )
