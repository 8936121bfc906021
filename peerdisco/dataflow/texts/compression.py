"""Compressed files and archives, recognised by their first bytes; `_METHODS` lists them.

They are read block by block in bounded memory, through all concatenated streams of a file. A stream
that is damaged, truncated or followed by anything but padding raises. Archives of several files and
unsupported methods are refused with a message that names the remedy.
"""

import bz2
import copy
import errno
import gzip
import io
import lzma
import sys
import zipfile
import zlib
from collections.abc import Callable, Iterator
from compression import zstd
from contextlib import suppress
from functools import partial
from typing import IO, Any, BinaryIO, NamedTuple, NoReturn, Protocol, cast

from peerdisco.dataflow.errors import CorruptRecords, UnreadableKind
from peerdisco.dataflow.texts.streams import (
    HEAD_BYTES,
    READ_BYTES,
    BlockStream,
    buffered,
    join_blocks,
    peek,
    prepend_bytes,
)
from peerdisco.dataflow.texts.zstd_frames import WINDOW_BYTES_MAX, is_zstd, read_frames

DAMAGE_ERRORS = (EOFError, zlib.error, lzma.LZMAError, zipfile.BadZipFile, CorruptRecords)
"""What decompressors raise for damaged data, besides OSErrors without an errno."""

LAYERS_MAX = 4
"""The maximum nesting of compression; downloads are sometimes compressed twice."""

STREAMED_ZIP_BYTES_MAX = 64 << 20
"""The maximum size of a zip archive that is copied to memory because it cannot seek."""

GZIP = b"\x1f\x8b"
_ZIP = (b"PK\x03\x04", b"PK\x05\x06")
_ZLIB = (b"x\x01", b"x\x5e", b"x\x9c", b"x\xda")
_ZIP_ZSTD = 93
_ZIP_LZMA_HAS_END = 2
"""The flag of a zip member whose LZMA data has an end mark."""
_BZIP2_BLOCKS = (b"1AY&SY", b"\x17rE8P\x90")
"""The bytes after `BZh9` that tell bzip2 from text: a block, or the end of an empty file."""

_INPUT_BYTES = 1 << 15
"""Bytes per read. Small, because the unused rest is copied for each following stream."""
_TEXT = bytes({7, 8, 9, 10, 12, 13, 27} | set(range(32, 256)) - {127})
_BYTE_ORDER_MARKS = (b"\xff\xfe", b"\xfe\xff", b"\x00\x00\xfe\xff")

type _Blocks = Callable[[BinaryIO], Iterator[bytes]]
"""Reads the content of a file that is positioned at its start."""


def is_compressed(head: bytes, name: str = "") -> bool:
    """Return True if a file that starts with these bytes is compressed or is an archive.

    The name matters only for Brotli, which has no magic number.
    """
    return _method_of(head, name) is not None


def open_decompressed(
    head: bytes, file: BinaryIO, name: str = "", *, archives: bool = False
) -> BinaryIO:
    """Open the decompressed content of a file. A file that is not compressed is returned as it is.

    The result is seekable if the file is, though slowly. Closing it leaves the file open. Raises
    UnreadableKind, and CorruptRecords here or when the damaged part is read.

    Args:
        head: The first HEAD_BYTES bytes, or all of a shorter file.
        file: Positioned at its start.
        name: Identifies Brotli files.
        archives: Whether an unsupported format is returned unchanged, for a reader that knows it.
    """
    for _ in range(LAYERS_MAX):
        if (method := _method_of(head, name)) is None:
            return file
        if must_be_copied(head, file):
            file = _in_memory(file)
        try:
            blocks = method.reader(file)
        except UnreadableKind:
            if archives:
                return file
            raise
        head, file = peek(buffered(_Text(file, blocks)))
        name = ""
    raise UnreadableKind(
        f"the file is compressed more than {LAYERS_MAX} times; decompress it first"
    )


def open_gzip(file: BinaryIO) -> BinaryIO:
    """Open a gzip file with Python's `GzipFile`.

    Any other file is returned without decompression.
    """
    head, file = peek(file, len(GZIP))
    return cast("BinaryIO", gzip.GzipFile(fileobj=file)) if head == GZIP else file


def must_be_copied(head: bytes, file: BinaryIO) -> bool:
    """Return True for a zip archive that is not seekable, since its index is at the end."""
    return head.startswith(_ZIP) and not file.seekable()


def _in_memory(file: BinaryIO) -> BinaryIO:
    copied = io.BytesIO()
    while block := file.read(READ_BYTES):
        copied.write(block)
        if copied.tell() > STREAMED_ZIP_BYTES_MAX:
            raise UnreadableKind(
                f"the file is a zip archive of more than {STREAMED_ZIP_BYTES_MAX >> 20} MiB, "
                "which cannot be read from a stream; save it as a file first"
            )
    copied.seek(0)
    return copied


class Zip(zipfile.ZipFile):
    """A zip archive reader that uses bounded memory for every compression method.

    The standard `zipfile` does so only for the deflate method.
    """

    def open(self, name: Any, *arguments: Any, **options: Any) -> IO[bytes]:
        """Open the member with the given `ZipInfo`. Reading it may also raise CorruptRecords."""
        if name.compress_type not in (zipfile.ZIP_BZIP2, zipfile.ZIP_LZMA, _ZIP_ZSTD):
            return super().open(name, *arguments, **options)
        stored = copy.copy(name)
        stored.compress_type, stored.file_size = zipfile.ZIP_STORED, name.compress_size
        del stored.CRC  # that checksum covers the decompressed content
        file = cast("BinaryIO", super().open(stored, *arguments, **options))
        return join_blocks(_member_content(name, file))


def _member_content(info: zipfile.ZipInfo, file: BinaryIO) -> Iterator[bytes]:
    with file:
        if info.compress_type == zipfile.ZIP_LZMA:
            # Zip has four bytes before the properties, legacy LZMA has the size after them.
            stated_size = -1 if info.flag_bits & _ZIP_LZMA_HAS_END else info.file_size
            head = file.read(9)[4:] + (stated_size % (1 << 64)).to_bytes(8, "little")
            blocks = _lzma_blocks(prepend_bytes(head, file))
        elif info.compress_type == zipfile.ZIP_BZIP2:
            blocks = _decompress_streams(bz2.BZ2Decompressor, file)
        else:
            blocks = _zstd_blocks(file)
        size = checksum = 0
        for block in blocks:
            size = size + len(block)
            checksum = zlib.crc32(block, checksum)
            if size > info.file_size:
                break
            yield block
    if (size, checksum) != (info.file_size, info.CRC):
        raise zipfile.BadZipFile(f"{info.filename} has the wrong size or checksum")


def is_damage(error: BaseException) -> bool:
    """Return True if an exception is one that decompressors raise for truncated or corrupt data."""
    return isinstance(error, DAMAGE_ERRORS) or (isinstance(error, OSError) and error.errno is None)


def wants_compressed(error: BaseException) -> bool:
    """Return True if an exception is one that decompressors raise for uncompressed data."""
    import tarfile

    kinds = (
        gzip.BadGzipFile,
        zlib.error,
        lzma.LZMAError,
        zipfile.BadZipFile,
        tarfile.TarError,
        zstd.ZstdError,
        getattr(sys.modules.get("zstandard"), "ZstdError", zstd.ZstdError),  # if the user has it
        io.UnsupportedOperation,  # an external decompressor needs a file descriptor
    )
    is_bzip2 = isinstance(error, OSError) and str(error) == "Invalid data stream"
    return isinstance(error, kinds) or is_bzip2


class _Text(BlockStream):
    """The content of a compressed file. Seeking backwards restarts the decompression."""

    def __init__(self, file: BinaryIO, blocks: _Blocks) -> None:
        super().__init__(blocks(file))
        self._file = file
        self._blocks_of = blocks
        self._seekable = file.seekable()

    def seekable(self) -> bool:
        return self._seekable

    def seek(self, offset: int, whence: int = io.SEEK_SET, /) -> int:
        if not self._seekable:
            raise io.UnsupportedOperation("seek")
        if whence == io.SEEK_END:
            while self._skip(READ_BYTES):
                pass
        target = offset + (0 if whence == io.SEEK_SET else self.position)
        if target < 0:
            raise OSError(errno.EINVAL, "negative position")  # zipfile expects this error
        if target < self.position:
            self._file.seek(0)
            super().__init__(self._blocks_of(self._file))
        while self.position < target and self._skip(min(READ_BYTES, target - self.position)):
            pass
        return self.position

    def _skip(self, size: int) -> int:
        return self.readinto(bytearray(size))


class _Decompressor(Protocol):
    """The interface that the bzip2, LZMA and LZ4 decompressors have in common."""

    @property
    def eof(self) -> bool: ...
    @property
    def needs_input(self) -> bool: ...
    @property
    def unused_data(self) -> bytes | None: ...
    def decompress(self, data: bytes, max_length: int = -1) -> bytes: ...


class _Gunzip:
    """A `_Decompressor` for gzip."""

    def __init__(self) -> None:
        self._stream = zlib.decompressobj(wbits=16 + zlib.MAX_WBITS)
        self.needs_input = True

    @property
    def eof(self) -> bool:
        return self._stream.eof

    @property
    def unused_data(self) -> bytes:
        return self._stream.unused_data

    def decompress(self, data: bytes, max_length: int = -1) -> bytes:
        text = self._stream.decompress(self._stream.unconsumed_tail + data, max_length)
        self.needs_input = len(text) < max_length
        return text


def _lzma_blocks(file: BinaryIO) -> Iterator[bytes]:
    return _decompress_streams(partial(lzma.LZMADecompressor, memlimit=WINDOW_BYTES_MAX), file)


def _zstd_blocks(file: BinaryIO) -> Iterator[bytes]:
    return (text for number, text in read_frames(file) if text and not number)


def gzip_blocks(file: BinaryIO, on_member: Callable[[int], None]) -> Iterator[bytes]:
    """Yield the content of a gzip file, and pass each member's offset to `on_member` first."""
    counted = BlockStream(iter(partial(file.read, _INPUT_BYTES), b""))
    return _decompress_streams(
        _Gunzip, cast("BinaryIO", counted), lambda unused: on_member(counted.position - unused)
    )


def _decompress_streams(
    start: Callable[[], _Decompressor],
    file: BinaryIO,
    on_stream: Callable[[int], None] = lambda _: None,
) -> Iterator[bytes]:
    """Decompress concatenated streams, which may be padded with zeros, and yield their content.

    Before each stream, `on_stream` receives the number of bytes that have been read ahead.
    """
    data = file.read(_INPUT_BYTES)
    while data:
        on_stream(len(data))
        stream = start()
        while not stream.eof:
            if stream.needs_input and not data:
                data = file.read(_INPUT_BYTES)
                if not data:
                    raise CorruptRecords("the compressed data is truncated")
            try:
                text = stream.decompress(data, READ_BYTES)
            except (OSError, RuntimeError, zlib.error, lzma.LZMAError) as error:
                raise _convert_error(error) from error
            data = b""
            if text:
                yield text
        data = (stream.unused_data or b"").lstrip(b"\0")
        while not data and (more := file.read(_INPUT_BYTES)):
            data = more.lstrip(b"\0")


def _convert_error(error: Exception) -> Exception:
    if "Memory usage limit" in str(error):
        return UnreadableKind(
            f"decompressing it takes more than the limit of {WINDOW_BYTES_MAX >> 20} MiB "
            "of memory; compress it with a smaller dictionary, as `xz -9` does"
        )
    return CorruptRecords(f"the compressed data is damaged: {error}")


def _lz4() -> Callable[[], _Decompressor]:
    try:
        import lz4.frame
    except ImportError:  # it is not built for every Python yet
        raise UnreadableKind(
            "the file is compressed with LZ4, which requires the package `lz4`; install it, or "
            "unpack the file first (`lz4 -d`)"
        ) from None
    start: Callable[[], _Decompressor] = lz4.frame.LZ4FrameDecompressor
    return start


def _find_only_text(file: BinaryIO) -> zipfile.ZipInfo:
    """Return the member of a zip archive that contains exactly one text file.

    Raises UnreadableKind for any other archive.
    """
    try:
        with Zip(file) as archive:
            members = [info for info in archive.infolist() if not _is_metadata(info)]
            if len(members) == 1 and not members[0].flag_bits & 1:
                with archive.open(members[0]) as member:
                    if is_text(member.read(HEAD_BYTES)):
                        return members[0]
    except zipfile.BadZipFile as error:
        raise CorruptRecords(f"the zip archive is damaged or truncated: {error}") from error
    except NotImplementedError:  # an unusual method of compression
        pass
    finally:
        file.seek(0)
    names = ", ".join(info.filename for info in members[:3])
    more = f" and {len(members) - 3} more" if len(members) > 3 else ""
    raise UnreadableKind(
        f"the file is a zip archive ({names or 'empty'}{more}); only archives with a single text "
        "file and no password are supported. Unpack it first (`unzip`)"
    )


def _read_member(info: zipfile.ZipInfo, file: BinaryIO) -> Iterator[bytes]:
    try:
        with Zip(file) as archive, archive.open(info) as member:
            while block := member.read(READ_BYTES):
                yield block
    except DAMAGE_ERRORS as error:
        raise _convert_error(error) from error


def _is_metadata(info: zipfile.ZipInfo) -> bool:
    """Return True if a zip member is a directory, or a resource fork added by macOS."""
    return info.is_dir() or info.filename.startswith("__MACOSX/")


def is_text(head: bytes) -> bool:
    """Return True if these bytes could be the start of a text file in a common encoding."""
    return not head.translate(None, _TEXT) or head.startswith(_BYTE_ORDER_MARKS)


def _is_bzip2(head: bytes) -> bool:
    return head.startswith(b"BZh") and head[4:10] in _BZIP2_BLOCKS


def _is_lzma(head: bytes) -> bool:
    """Recognise legacy LZMA, which has no magic number, by the few values its header allows."""
    dictionary = int.from_bytes(head[1:5], "little")
    size = int.from_bytes(head[5:13], "little", signed=True)
    is_usual = dictionary >= 1 << 12 and dictionary.bit_count() <= 2
    return head[:1] == b"\x5d" and len(head) >= 13 and is_usual and -1 <= size < 1 << 38


def _is_tar(head: bytes) -> bool:
    """Recognise a tar archive by the checksum in its first block."""
    if b"\0" not in head or len(head) < 512:
        return False
    with suppress(ValueError):
        return int(head[148:156].strip(b"\0 "), 8) == sum(head[:148] + b" " * 8 + head[156:512])
    return False


def _is_zlib(head: bytes) -> bool:
    """Return True if a file's first bytes are zlib data.

    Text can start with the same bytes as a zlib header, so the rest must also decompress and look
    binary.
    """
    if not head.startswith(_ZLIB):
        return False
    stream = zlib.decompressobj()
    try:
        stream.decompress(head)
    except zlib.error:
        return False
    return stream.eof or (len(head) >= HEAD_BYTES and not is_text(head))


def _is_brotli(head: bytes, name: str) -> bool:
    return name.endswith(".br") and not is_text(head)


class _Method(NamedTuple):
    """A compression method or archive format.

    Attributes:
        matches: Tests the first bytes and the name of a file.
        reader: Chooses how to read a file. Raises UnreadableKind.
    """

    matches: Callable[[bytes, str], bool]
    reader: Callable[[BinaryIO], _Blocks]


def _method_of(head: bytes, name: str) -> _Method | None:
    return next((method for method in _METHODS if method.matches(head, name)), None)


def _magic(*prefixes: bytes) -> Callable[[bytes, str], bool]:
    return lambda head, _: head.startswith(prefixes)


def _refuse(reason: str, _file: BinaryIO) -> NoReturn:
    raise UnreadableKind(reason)


def _unsupported(what: str, command: str) -> Callable[[BinaryIO], _Blocks]:
    return partial(_refuse, f"it is {what}, which is not supported; unpack it first (`{command}`)")


_TAR = (
    "it is a tar archive; `peerdisco ddfs push -x` stores the files that are in it, and "
    "`tar -xOf` prints their text"
)

_METHODS = (
    _Method(_magic(GZIP), lambda _: partial(_decompress_streams, _Gunzip)),
    _Method(
        lambda head, _: _is_bzip2(head), lambda _: partial(_decompress_streams, bz2.BZ2Decompressor)
    ),
    _Method(_magic(b"\xfd7zXZ\x00"), lambda _: _lzma_blocks),
    _Method(lambda head, _: _is_lzma(head), lambda _: _lzma_blocks),
    _Method(lambda head, _: is_zstd(head), lambda _: _zstd_blocks),
    _Method(_magic(b"\x04\x22\x4d\x18"), lambda _: partial(_decompress_streams, _lz4())),
    _Method(_magic(*_ZIP), lambda file: partial(_read_member, _find_only_text(file))),
    _Method(lambda head, _: _is_tar(head), partial(_refuse, _TAR)),
    _Method(_magic(b"\x1f\x9d"), _unsupported("compressed by `compress`", "gzip -d")),
    _Method(_magic(b"7z\xbc\xaf\x27\x1c"), _unsupported("a 7-Zip archive", "7z x")),
    _Method(_magic(b"Rar!\x1a\x07"), _unsupported("a RAR archive", "unrar x")),
    _Method(_magic(b"LZIP\x01"), _unsupported("compressed by `lzip`", "lzip -d")),
    _Method(_magic(b"\x89LZO\x00\r\n\x1a\n"), _unsupported("compressed by `lzop`", "lzop -d")),
    _Method(_magic(b"\xff\x06\x00\x00sNaPpY"), _unsupported("compressed by Snappy", "snzip -d")),
    _Method(_magic(b"\x02\x21\x4c\x18"), _unsupported("in an old format of LZ4", "lz4 -d")),
    _Method(
        lambda head, _: _is_zlib(head),
        _unsupported("compressed by zlib, like Hadoop's .deflate", "pigz -dz"),
    ),
    _Method(_is_brotli, _unsupported("compressed by Brotli", "brotli -d")),
)
