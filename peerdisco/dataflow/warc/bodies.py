"""Undoes the transfer and content encodings of an archived HTTP body, within a size limit.

Many crawlers store the decoded body under the original headers. A body that plainly lacks a stated
encoding is therefore kept as it is. One that has the encoding, but is damaged, is a bad record.
"""

import io
import re
import zlib
from collections import deque
from collections.abc import Callable, Iterator

import brotli

from peerdisco.dataflow.errors import BadRow, CorruptRecords, shown
from peerdisco.dataflow.texts.compression import GZIP, is_text
from peerdisco.dataflow.texts.streams import HEAD_BYTES, READ_BYTES
from peerdisco.dataflow.texts.zstd_frames import is_zstd, read_frames
from peerdisco_common.content_codings import IGNORED_CODING, list_codings, split_values

ENCODINGS_MAX = 8
"""The limit on the number of encodings of one body."""

_CHUNK_SIZE = re.compile(rb"([0-9a-fA-F]{1,16})[ \t]*(?:;[^\r\n]*)?\r?\n")
_CHUNK_END = re.compile(rb"\r?\n")
_TRAILERS = re.compile(rb"(?:[\w-]+:.*\n)*(?:\r?\n)*")
_NO_CHUNKS = re.compile(rb"0+[ \t]*(?:;.*)?\r\n(?:[\w-]+:.*\r\n)*(?:\r\n)+")
"""The whole chunked encoding of an empty body."""


def decode_body(
    body: bytes, encodings: str, bytes_max: int, warn: Callable[[str], None], *, is_partial: bool
) -> bytes:
    """Undo a comma-separated list of encodings, from the last to the first. Raises BadRow.

    With `is_partial`, the record says that it lacks a part of the body, so an early end is allowed.
    """
    values = split_values(encodings)
    # A proxy may repeat the header, but chunking is never applied twice.
    is_chunked = "chunked" in values
    names = list_codings(encodings)
    if len(names) + values.count("chunked") < len(values):
        warn(IGNORED_CODING)
    if len(names) > ENCODINGS_MAX:
        raise BadRow(f"the HTTP body has more than {ENCODINGS_MAX} encodings")
    for name in reversed([*names, "chunked"] if is_chunked else names):
        decoded = _decode(body, name, bytes_max, is_partial=is_partial) if body else body
        if decoded is None:
            warn(
                "a web archive has only a part of an HTTP body, and that part is too short to be "
                "decoded. The payload of such a record is still encoded"
            )
            break
        body = decoded
    return body


def _decode(body: bytes, name: str, bytes_max: int, *, is_partial: bool) -> bytes | None:
    """Undo one encoding. Return None if a partial body ends before any of it can be decoded."""
    decoder, has_magic = _DECODERS.get(name, (_refuse, None))
    if has_magic and not has_magic(body):
        return body
    decoded = io.BytesIO()
    try:
        for piece in decoder(body):
            decoded.write(piece)
            if decoded.tell() > bytes_max:
                raise BadRow(f"the decoded HTTP body exceeds the limit of {bytes_max:,} bytes")
    except (EOFError, CorruptRecords, zlib.error, brotli.error) as error:
        if not has_magic and is_text(body[:HEAD_BYTES]):
            return body
        if not (is_partial and isinstance(error, EOFError)):
            problem = "it is truncated" if isinstance(error, EOFError) else error
            raise BadRow(f"cannot decode the HTTP body as {shown(name)}: {problem}") from None
        return decoded.getvalue() or None
    # Even a single digit can be the Brotli encoding of nothing.
    return decoded.getvalue() or (body if body.isalnum() else b"")


def _has_chunks(body: bytes) -> bool:
    """Return False for a decoded body, even if its first line happens to be a number."""
    first = _CHUNK_SIZE.match(body)
    if first is None:
        return False
    if not int(first[1], 16):
        return _NO_CHUNKS.fullmatch(body) is not None
    if first[0].endswith(b"\r\n"):
        return True
    try:  # Few servers omit the carriage return, so such a body must be flawless.
        deque(_join_chunks(body, is_strict=True), 0)
    except EOFError, CorruptRecords:
        return False
    return True


def _join_chunks(body: bytes, *, is_strict: bool = False) -> Iterator[bytes]:
    position = 0
    while match := _CHUNK_SIZE.match(body, position):
        if not (size := int(match[1], 16)):
            if is_strict and not _TRAILERS.fullmatch(body, match.end()):
                raise CorruptRecords("other data follows the last chunk")
            return
        position = min(match.end() + size, len(body))
        yield body[match.end() : position]
        if not (end := _CHUNK_END.match(body, position)):
            break
        position = end.end()
    if body.find(b"\n", position) < 0:
        raise EOFError
    raise CorruptRecords("a chunk has the wrong size")


def _gunzip(body: bytes) -> Iterator[bytes]:
    file = io.BytesIO(body)
    # Like browsers, ignore anything after the last member. Some servers append a comment.
    while body.startswith(GZIP, file.tell()):
        yield from _inflate_stream(file, 16 + zlib.MAX_WBITS)


def _inflate(body: bytes) -> Iterator[bytes]:
    has_header = body[0] & 15 == 8 and int.from_bytes(body[:2]) % 31 == 0  # Servers often omit it.
    file = io.BytesIO(body)
    yield from _inflate_stream(file, zlib.MAX_WBITS if has_header else -zlib.MAX_WBITS)
    if not has_header and file.read(1):  # Without a checksum, plain text may look like a stream.
        raise CorruptRecords("other data follows the compressed data")


def _inflate_stream(file: io.BytesIO, window_bits: int) -> Iterator[bytes]:
    stream = zlib.decompressobj(window_bits)
    while not stream.eof:
        data = stream.unconsumed_tail or file.read(io.DEFAULT_BUFFER_SIZE)
        piece = stream.decompress(data, READ_BYTES)
        if not (data or piece or stream.eof):
            raise EOFError
        yield piece
    file.seek(-len(stream.unused_data), io.SEEK_CUR)


def _decompress_brotli(body: bytes) -> Iterator[bytes]:
    stream = brotli.Decompressor()
    while piece := stream.process(body, output_buffer_limit=READ_BYTES):
        yield piece
        body = b""
    if not stream.is_finished():
        raise EOFError


def _decompress_zstd(body: bytes) -> Iterator[bytes]:
    try:
        yield from (piece for number, piece in read_frames(io.BytesIO(body)) if not number)
    except ValueError as error:
        raise (EOFError() if "truncated" in str(error) else CorruptRecords(error)) from None


def _refuse(_body: bytes) -> Iterator[bytes]:
    raise CorruptRecords("this encoding is not supported")


_DECODERS: dict[
    str, tuple[Callable[[bytes], Iterator[bytes]], Callable[[bytes], object] | None]
] = {
    "chunked": (_join_chunks, _has_chunks),
    **dict.fromkeys(("gzip", "x-gzip"), (_gunzip, lambda body: body.startswith(GZIP))),
    "deflate": (_inflate, None),
    "br": (_decompress_brotli, None),
    "zstd": (_decompress_zstd, is_zstd),
}
"""The decoder of each encoding, and a test of the first bytes if the encoding allows one."""
