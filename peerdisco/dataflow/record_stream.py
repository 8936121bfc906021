"""The record stream: the format of segments and results, on disk and on the wire.

A stream is a head (magic and version), any number of batches, and an end mark that repeats the
number of records, so a truncated stream never looks complete. A batch holds columns, not
records: keys, values and, where equal records were run-length encoded, how often each pair
occurs. Columns are pickled (protocol 5), compressed (zstd 1) and carry a CRC-32, so batches can
be moved from one stream to another as they are: merging unsorted runs is copying bytes.

    head   8 bytes  MAGIC, with the version in its last byte
    batch  20 bytes kind, crc32, stored bytes, records; then the stored bytes
    end    20 bytes the same frame with kind END, no bytes and the total number of records

Version 2 is for streams with whole tables, in frames of the kind TABLE (`columns/stored.py`).
Version 3 is for the results of items, in frames of the kind ITEMS (`values/item_results.py`).
Side results may have a *note*: a frame of plain bytes for daemons, which readers of records skip.

This module does not decide whom to trust: `values/trust.py` unpickles untrusted data, and
`records.py` has the iterators over records that most callers want.
"""

import io
import pickle
import struct
import sys
import zlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from compression import zstd
from functools import lru_cache, partial
from itertools import chain
from types import NoneType
from typing import Any, BinaryIO, NamedTuple

from peerdisco import native
from peerdisco.dataflow.errors import BadRecord, CorruptRecords
from peerdisco.dataflow.texts import zstd_frames
from peerdisco.dataflow.values.item_results import load_results
from peerdisco.dataflow.values.own_modules import own_modules
from peerdisco.dataflow.values.trust import loads_trusted, loads_untrusted

MAGIC = b"\x89PDREC\n\x01"
"""A stream's first bytes: not valid text, changed by newline translation, the version last."""

TABLES_MAGIC = MAGIC[:-1] + b"\x02"
"""The start of a stream with tables, which readers of version 1 reject."""

ITEMS_MAGIC = MAGIC[:-1] + b"\x03"
"""The start of a stream with the results of items."""

BATCH_BYTES_MAX = 1 << 30
"""The maximum size of a batch, stored or decompressed, and so of a single record."""

BATCH_BYTES_TARGET = 1 << 20
"""The target size of a pickled batch: large enough to compress well, small enough to buffer."""

SMALL_CHARACTERS_MAX = 256
"""Longer strings are memoised by pickle, so that records can share them."""

_HAS_EMPTY_GROUPS = pickle.dumps(dict.fromkeys(range(1000)), 5).endswith(b"(u.")
"""Whether this Python pickles an empty group of items after a dictionary's last full one."""

_RAW_BYTES_MAX = 63
_RAW_HEAD_BYTES = 9
_RAW_HEADS = [
    zstd_frames.MAGIC + struct.pack("<BBHx", 0x20, size, size << 3 | 1)
    for size in range(_RAW_BYTES_MAX + 1)
]
"""By size, the head of a zstd frame with one raw block (RFC 8878), for what is too short to
compress."""

_TEXTS = frozenset([str, bytes])
_SIMPLE = _TEXTS | {int, float, bool, NoneType}
_FRAME = struct.Struct("<B3xIIQ")
_CHECKED = struct.Struct("<BQ")
_BATCH, _END, TABLE, ITEMS, _NOTE = 1, 2, 3, 4, 5
_JOINED_BYTES = 64 << 10
_STEP_FIRST, _STEP_MAX = 2048, 1 << 16


class Batch(NamedTuple):
    """A batch of records, stored as parallel lists of keys, values and repetition counts.

    `counts` is None if every pair occurs once.
    """

    keys: Sequence[Any]
    values: Sequence[Any]
    counts: Sequence[int] | None

    @property
    def records(self) -> int:
        """The number of records in the batch, counting repetitions."""
        return len(self.keys) if self.counts is None else sum(self.counts)


class Framed(NamedTuple):
    """An encoded frame, ready to be written, and the number of its records."""

    data: bytes
    records: int


class Frame(NamedTuple):
    """A parsed frame whose payload is still encoded."""

    kind: int
    stored: bytes
    records: int


class BatchEncoder:
    """Encodes batches of records as compressed frames of about `BATCH_BYTES_TARGET` bytes."""

    def __init__(self, level: int = 1) -> None:
        self._compressor = zstd.ZstdCompressor(level)
        self._step = _STEP_FIRST

    def encode(self, batch: Batch | Framed) -> Iterator[Framed]:
        """Yield a batch as one or more encoded frames. Raises BadRecord."""
        if isinstance(batch, Framed):
            yield batch
            return
        start = 0
        size = len(batch.keys)
        assert len(batch.values) == size
        while start < size:
            part = (
                batch
                if not start and size <= self._step
                else slice_batch(batch, start, start + self._step)
            )
            data = dumps_columns(part)
            length = len(data)
            rows = len(part.keys)
            if length > 4 * BATCH_BYTES_TARGET and rows > 1:
                self._step = max(1, self._step // 4)
                continue
            if self._step < _STEP_MAX and length < BATCH_BYTES_TARGET // 2:
                self._step = min(_STEP_MAX, self._step * 2)
            start += rows
            if length <= _RAW_BYTES_MAX:
                stored = _RAW_HEADS[length] + data
            else:
                _check_size(data)
                stored = self._compressor.compress(data, zstd.ZstdCompressor.FLUSH_FRAME)
            yield framed(_BATCH, stored, part.records)


def framed(kind: int, stored: bytes, records: int) -> Framed:
    """Add a frame header with a checksum to a payload. Raises BadRecord if it is too large."""
    _check_size(stored)
    head = _FRAME.pack(kind, _checksum(kind, stored, records), len(stored), records)
    return Framed(head + stored, records)


@lru_cache(maxsize=256)
def end_mark(records: int) -> bytes:
    """Return the frame that ends a stream with this number of records."""
    return framed(_END, b"", records).data


def _check_size(data: bytes) -> None:
    if len(data) > BATCH_BYTES_MAX:
        raise BadRecord(
            f"a record of {len(data)} bytes exceeds the limit of {BATCH_BYTES_MAX} bytes"
        )


class RecordWriter:
    """Writes one record stream into an open binary file, counting `records` and bytes (`size`)."""

    def __init__(self, file: BinaryIO, magic: bytes = MAGIC) -> None:
        self._file = file
        self._encoder = BatchEncoder()
        self.records = 0
        self.size = file.write(magic)

    def write(self, batch: Batch | Framed) -> None:
        """Append a batch. Raises BadRecord if a record cannot be pickled, and OSError."""
        for data, records in self._encoder.encode(batch):
            self.write_framed(data, records)

    def write_framed(self, framed: bytes, records: int) -> None:
        """Append batches that `BatchEncoder` made, as they are."""
        self._file.write(framed)
        self.size += len(framed)
        self.records += records

    def write_note(self, data: bytes) -> tuple[int, int]:
        """Append a note, which is a frame without records.

        Returns the offsets at which the note's bytes start and end.
        """
        self.write_framed(*framed(_NOTE, data, 0))
        return self.size - len(data), self.size

    def finish(self) -> None:
        """Write the end mark, without which readers treat the stream as truncated."""
        self.size += self._file.write(end_mark(self.records))

    def close(self) -> None:
        """Write the end mark, and close the file."""
        self.finish()
        self._file.close()


def read_frames(file: BinaryIO) -> Iterator[Frame]:
    """Yield the frames of a record stream, except notes and the end mark. Raises CorruptRecords."""
    if (magic := file.read(len(MAGIC))) not in (MAGIC, TABLES_MAGIC, ITEMS_MAGIC):
        raise CorruptRecords(_explain_magic(magic))
    total = 0
    while (frame := _read_frame(file)).kind != _END:
        total += frame.records
        if frame.kind != _NOTE:
            yield frame
    if frame.records != total or file.read(1):
        raise CorruptRecords(
            f"the record stream's end mark counts {frame.records} records, but {total} were read"
        )


def batch_decoder(*, trusted: bool, placeholders: bool = False) -> Callable[[Frame], Batch]:
    """Return a function that decodes a frame into a batch. See `read_batches` for the options."""
    loads = loads_trusted if trusted else partial(loads_untrusted, placeholders=placeholders)

    def decode(frame: Frame) -> Batch:
        data = _decompress(frame.stored)
        if frame.kind != ITEMS:
            return _to_batch(loads(data), frame.records)
        first, values = load_results(data, trusted=trusted, placeholders=placeholders)
        return _to_batch((list(range(first, first + len(values))), values, None), frame.records)

    return decode


def item_results(file: BinaryIO, *, trusted: bool) -> list[Any]:
    """Read the per-item results from a record stream.

    A result that is unsafe to load is replaced by a `Failure`.

    Raises CorruptRecords.
    """
    values = []
    for frame in read_frames(file):
        data = _decompress(frame.stored)
        values += load_results(data, trusted=trusted, refuses=False)[1]
    return values


def frame_places(file: BinaryIO) -> tuple[list[int], list[int]]:
    """Return the first record number and the byte offset of each frame, including the end mark.

    Raises CorruptRecords.
    """
    firsts = [0]
    offsets = [len(MAGIC)]
    while True:
        file.seek(offsets[-1])
        if len(head := file.read(_FRAME.size)) < _FRAME.size:
            raise CorruptRecords("the record stream is truncated: its end mark is missing")
        kind, _, size, records = _FRAME.unpack(head)
        if kind == _END:
            if records != firsts[-1]:  # the checksums of the frames were not read
                raise CorruptRecords(
                    "the record stream is damaged: its record counts do not add up"
                )
            return firsts, offsets
        firsts.append(firsts[-1] + records)
        offsets.append(offsets[-1] + _FRAME.size + size)


def frame_at(file: BinaryIO, offset: int) -> bytes:
    """Return the decompressed payload of the frame at an offset. Raises CorruptRecords."""
    file.seek(offset)
    return _decompress(_read_frame(file).stored)


def joined_batches(streams: Iterable[bytes]) -> Iterator[Batch]:
    """Yield the batches of several small, trusted and intact streams of pairs.

    Batches without counts are merged, since each batch costs as much time as dozens of records.
    """
    start = len(MAGIC)
    keys: list[Any] = []
    values: list[Any] = []
    joined_bytes = 0
    for stream in streams:
        offset = start
        while (frame := _FRAME.unpack_from(stream, offset))[0] == _BATCH:
            offset += _FRAME.size + frame[2]
            stored = stream[offset - frame[2] : offset]
            # Creating a decompressor would take longer than loading a raw batch.
            data = stored[_RAW_HEAD_BYTES:]
            if len(data) > _RAW_BYTES_MAX or not stored.startswith(_RAW_HEADS[len(data)]):
                data = zstd.ZstdDecompressor().decompress(stored)
            columns: Any = loads_trusted(data)
            is_plain = columns[2] is None and type(columns[1]) is list
            if is_plain:
                keys += columns[0]
                values += columns[1]
                joined_bytes += len(data)
            if keys and (joined_bytes >= _JOINED_BYTES or not is_plain):
                yield Batch(keys, values, None)
                keys = []
                values = []
                joined_bytes = 0
            if not is_plain:
                yield _to_batch(columns, frame[3])
        assert frame[0] == _END
    if keys:
        yield Batch(keys, values, None)


def dumps_columns(batch: Batch) -> bytes:
    """Pickle the columns of a batch.

    Classes from the user's own program are pickled by value. Raises BadRecord if a record cannot be
    pickled.
    """
    columns = batch[:]
    is_small = _is_small(columns[0]) and _is_small(columns[1])
    loops = native.loops
    if loops is not None and (data := loops.dumps(columns, not is_small, _HAS_EMPTY_GROUPS)):
        return data
    if is_small:
        return _dumps_small(columns)
    try:
        data = pickle.dumps(columns, 5)
    except pickle.PicklingError, AttributeError, TypeError, RecursionError:
        pass
    else:
        if not any(_pickle_module_name(module) in data for module in own_modules()):
            return data
    from peerdisco.program import enums  # imported late: few jobs need cloudpickle

    try:
        return enums.dumps(columns)
    except Exception as error:
        raise _explain_pickling_error(batch, error) from error


def _is_small(column: Sequence[Any]) -> bool:
    """Return True if a column contains only short strings and numbers, or tuples of them."""
    if not isinstance(column, list):
        return False
    if native.loops is not None:
        return native.loops.is_small(column, SMALL_CHARACTERS_MAX)
    types = set(map(type, column))
    if types == {tuple}:
        column = list(chain.from_iterable(column))
        types = set(map(type, column))
    texts = column if types <= _TEXTS else [part for part in column if type(part) in _TEXTS]
    return types <= _SIMPLE and max(map(len, texts), default=0) <= SMALL_CHARACTERS_MAX


def _dumps_small(columns: tuple[Any, ...]) -> bytes:
    """Pickle small values with pickle's memo disabled, since the memo would dominate the time."""
    buffer = io.BytesIO()
    pickler = pickle.Pickler(buffer, 5)
    pickler.fast = True
    pickler.dump(columns)
    return buffer.getvalue()


def _explain_pickling_error(batch: Batch, error: Exception) -> BadRecord:
    """Find the first record in a batch that cannot be pickled, and return an error for it."""
    import cloudpickle

    if len(batch.keys) > 1:
        middle = len(batch.keys) // 2
        for start, stop in ((0, middle), (middle, len(batch.keys))):
            try:
                dumps_columns(slice_batch(batch, start, stop))
            except BadRecord as found:
                return found
    for name, part in (("key", batch.keys[0]), ("value", batch.values[0])):
        try:
            cloudpickle.dumps(part, 5)
        except Exception as reason:
            return BadRecord(f"its {name} cannot be pickled: {reason}", part)
    return BadRecord(f"records cannot be pickled: {error}")


def _pickle_module_name(module: str) -> bytes:
    """Return the bytes by which a module's name, or an equal string, appears in a pickle."""
    name = module.encode()
    return b"\x8c" + bytes([len(name)]) + name if len(name) < 256 else name


def slice_batch(batch: Batch, start: int, stop: int) -> Batch:
    """Return the entries of a batch from `start` up to `stop`."""
    counts = None if batch.counts is None else batch.counts[start:stop]
    return Batch(batch.keys[start:stop], batch.values[start:stop], counts)


def _checksum(kind: int, stored: bytes, records: int) -> int:
    return zlib.crc32(stored, zlib.crc32(_CHECKED.pack(kind, records)))


def _read_frame(file: BinaryIO) -> Frame:
    head = file.read(_FRAME.size)
    if len(head) < _FRAME.size:
        raise CorruptRecords("the record stream is truncated: its end mark is missing")
    kind, check, size, records = _FRAME.unpack(head)
    if kind not in (_BATCH, _END, TABLE, ITEMS, _NOTE) or size > BATCH_BYTES_MAX:
        raise CorruptRecords("the record stream is damaged: expected the start of a batch")
    stored = file.read(size)
    if len(stored) < size:
        raise CorruptRecords("the record stream is truncated within a batch")
    if _checksum(kind, stored, records) != check:
        raise CorruptRecords("the record stream is damaged: a batch has a wrong checksum")
    return Frame(kind, stored, records)


def _decompress(stored: bytes) -> bytes:
    try:
        size = zstd.get_frame_info(stored).decompressed_size
        if size is None or size > BATCH_BYTES_MAX:
            raise CorruptRecords("the record stream is damaged: a batch has an invalid size")
        return zstd_frames.decompress_frame(stored, size)
    except zstd.ZstdError as error:
        raise CorruptRecords(f"the record stream is damaged: {error}") from None


def _to_batch(columns: object, records: int) -> Batch:
    match columns:
        case (list() | tuple() as keys, list() | tuple() as values, None | list() as counts):
            batch = Batch(keys, values, counts)
            sizes = {len(keys), len(values), len(keys if counts is None else counts)}
            if (
                len(sizes) == 1
                and _has_valid_counts(batch)
                and batch.records == records <= sys.maxsize
            ):
                return batch
    raise CorruptRecords("the record stream is damaged: a batch does not contain columns")


def _has_valid_counts(batch: Batch) -> bool:
    if batch.counts is None:
        return True
    has_pairs = isinstance(batch.values, list)  # `runs.bare` batches have no counts
    return (
        has_pairs and native.types_of(batch.counts) <= {int} and min(batch.counts, default=0) >= 0
    )


def _explain_magic(magic: bytes) -> str:
    if magic[:-1] == MAGIC[:-1] and len(magic) == len(MAGIC):
        return (
            f"unsupported record stream version {magic[-1]}; versions 1 to {ITEMS_MAGIC[-1]} are "
            "supported"
        )
    if MAGIC.startswith(magic):
        return "the record stream is truncated: its header is incomplete"
    return "not a record stream"
