"""Reads and writes Disco's record format, for chunks that Disco programs must read.

A stream is a series of hunks. Each has a header (version, compression flag, CRC-32 of the
uncompressed bytes, length), then concatenated pickles of protocol 1, optionally compressed by zlib.
An empty hunk ends a stream; a file may hold several streams. Lines are written as Python 2 strings,
as in Disco, and decoded like the lines of any text.
"""

import io
import pickle
import zlib
from collections.abc import Callable, Iterator
from itertools import chain
from typing import Any, BinaryIO

from peerdisco.dataflow.errors import BadRecord, CorruptRecords
from peerdisco.dataflow.texts.decoding import line_decoder
from peerdisco.dataflow.texts.disco_hunks import HEAD, VERSION, hunk, pickled_line
from peerdisco.dataflow.values.trust import unpickler

HUNK_BYTES = 1 << 20
HUNK_BYTES_MAX = 1 << 30
"""The maximum size of a hunk, compressed or not."""

HEAD_BYTES = HEAD.size
EMPTY_BYTES_MAX = len(zlib.compress(b""))
"""The maximum stored size of an empty hunk."""
_STRINGS = b"TUS"
"""The opcodes with which the pickle of a Python 2 string starts."""

type DecodeLine = Callable[[bytes], Any]


class DiscoWriter:
    """Writes one record stream in Disco's format, as a series of blocks called hunks.

    A hunk ends as soon as its size exceeds `hunk_bytes`.

    Attributes:
        size: Bytes stored so far; records of the hunk that is being filled do not count yet.
    """

    def __init__(self, file: BinaryIO, hunk_bytes: int = HUNK_BYTES) -> None:
        self._file = file
        self._hunk_bytes = hunk_bytes
        self._hunk = bytearray()
        self.size = 0

    def write(self, record: object) -> None:
        """Append a record. Pass a line of text as bytes.

        Raises BadRecord if the record cannot be pickled.
        """
        if isinstance(record, bytes):
            self._hunk += pickled_line(record)
        else:
            try:
                self._hunk += pickle.dumps(record, 1)
            except Exception as error:
                raise BadRecord(f"a record cannot be pickled: {error}") from error
        if len(self._hunk) > self._hunk_bytes:
            self._flush()

    def close(self) -> None:
        """Write the remaining records, and the empty hunk that ends the stream.

        The file stays open.
        """
        if self._hunk:
            self._flush()
        self._flush()

    def _flush(self) -> None:
        self.size += self._file.write(hunk(bytes(self._hunk)))
        self._hunk.clear()


def is_disco_stream(head: bytes) -> bool:
    """Return True if a file that starts with `head` (at least HEAD_BYTES) is in Disco's format.

    No UTF-8 text starts with its first byte, but arrays of numbers and short CBOR or MessagePack
    values may. The rest of the header rules these out: a hunk is at most a GiB, and only an empty
    one has the checksum 0.
    """
    if len(head) < HEAD_BYTES:
        return False
    version, compressed, check, size = HEAD.unpack_from(head)
    is_hunk = version == VERSION and compressed in (0, 1) and size <= HUNK_BYTES_MAX
    return is_hunk and (size <= EMPTY_BYTES_MAX if check == 0 else size > 0)


def read_disco(
    file: BinaryIO,
    *,
    trusted: bool,
    placeholders: bool = False,
    line: DecodeLine | None = None,
) -> Iterator[Any]:
    """Iterate over the records of all Disco streams in a file.

    `line` decodes the bytes of a line, by default into a string. Raises CorruptRecords and
    UnsafeRecord.
    """
    line = line or line_decoder()
    hunks = read_hunks(file, trusted=trusted, placeholders=placeholders, line=line)
    return chain.from_iterable(hunks)


def read_hunks(
    file: BinaryIO,
    *,
    trusted: bool,
    line: DecodeLine,
    placeholders: bool = False,
) -> Iterator[Iterator[Any]]:
    """Like `read_disco`, but yields the records of each hunk separately."""
    position = 0
    while head := file.read(HEAD.size):
        data, size = _read_hunk(file, head, position)
        position += size
        yield _records(data, line, trusted=trusted, placeholders=placeholders)


def _read_hunk(file: BinaryIO, head: bytes, position: int) -> tuple[bytes, int]:
    """Read one hunk, and return its decompressed pickles and its total stored size."""
    if len(head) < HEAD.size:
        raise CorruptRecords(f"Disco's record stream is truncated at byte {position}")
    version, compressed, check, size = HEAD.unpack(head)
    if version != VERSION or compressed not in (0, 1) or size > HUNK_BYTES_MAX:
        raise CorruptRecords(
            f"Disco's record stream is damaged: expected a hunk at byte {position}"
        )
    stored = file.read(size)
    if len(stored) < size:
        raise CorruptRecords(f"Disco's record stream is truncated in the hunk at byte {position}")
    data = _decompress(stored, position) if compressed else stored
    if zlib.crc32(data) != check:
        raise CorruptRecords(
            f"Disco's record stream is damaged: the hunk at byte {position} has a wrong checksum"
        )
    return data, len(head) + size


def _decompress(stored: bytes, position: int) -> bytes:
    decompressor = zlib.decompressobj()
    try:
        data = decompressor.decompress(stored, HUNK_BYTES_MAX)
    except zlib.error as error:
        raise CorruptRecords(
            f"Disco's record stream is damaged at byte {position}: {error}"
        ) from None
    if not decompressor.eof:
        raise CorruptRecords(f"Disco's record stream is damaged: the hunk at byte {position}")
    return data


def _records(data: bytes, line: DecodeLine, *, trusted: bool, placeholders: bool) -> Iterator[Any]:
    """Unpickle a hunk. Python 2 strings within other records become `str`, losslessly."""
    source = io.BytesIO(data)
    options = {"encoding": "utf-8", "errors": "surrogateescape"}
    load = unpickler(source, trusted=trusted, placeholders=placeholders, **options)
    load_bytes = unpickler(source, trusted=trusted, encoding="bytes", errors="strict")
    while (place := source.tell()) < len(data):
        if data[place] not in _STRINGS:
            yield load()
        elif type(text := load_bytes()) is bytes:
            yield line(text)
        else:
            raise CorruptRecords(
                "Disco's record stream is damaged: a line has more than its text in the record "
                "that stores it"
            )
