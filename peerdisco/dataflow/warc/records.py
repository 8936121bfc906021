"""Reads the records of WARC and WET files, one at a time.

warcio parses the headers. Its own iterator is not used, because it accepts truncated files and
wrong lengths without an error, refuses a file that was compressed as a whole, and has no limits.
"""

import base64
import hashlib
import io
import re
import warnings
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from functools import cache
from typing import Any, BinaryIO

from peerdisco.dataflow.errors import BadRow, UnreadableKind, shown
from peerdisco.dataflow.row_watcher import skipping_watcher
from peerdisco.dataflow.texts import compression
from peerdisco.dataflow.texts.decoding import origin_of
from peerdisco.dataflow.texts.streams import READ_BYTES, join_blocks, peek
from peerdisco.spec.running_task import RUNNING
from peerdisco_common.grouping import group_pairs

try:
    from warcio.statusandheaders import StatusAndHeadersParser

    from peerdisco.dataflow.warc.bodies import decode_body
except ModuleNotFoundError as missing:
    raise ModuleNotFoundError(
        "web archives need the libraries warcio and brotli. Install the extra `warc` on the "
        "nodes, or add both libraries to the job's packages",
        name=missing.name,
    ) from None

HEADER_BYTES_MAX = 1 << 20
"""The limit on the header of a record or an HTTP message, and on the blank lines after a record."""

type Headers = dict[str, str]
"""Maps the lowercase names of header fields to their values."""

_VERSION = re.compile(rb"WARC/\d+\.\d+\s*\n")
_BLANK_LINES = (b"\r\n", b"\n")
_ENDINGS = (b"\r\n\r\n", b"\n\n")
_INNER_RECORD = b"\r\n\r\nWARC/1."
_ENDS_EARLY = "the file ends within the record, or its Content-Length is too large"
_REPLACE = "Replace it with an intact WARC or WET file, or pass max_failed_inputs to leave it out"
_STORE_WHOLE = "The archive was divided into chunks of lines. Store it whole with `ddfs push`"
_ODD_DATE = (
    "a record of a web archive has a WARC-Date that is not a date, so its `date` is null. In a "
    'dataset, filter("date is null") finds such records'
)
"""The warning names no record, so that a job reports it only once."""
_FOLD = re.compile(rb"\r?\n(?=[ \t])")
_HEADER_END = re.compile(rb"\n\r?\n")
_STATUS = re.compile(rb"(?:HTTP/[\d.]+|ICY)[ \t]+(\d{3})\b", re.IGNORECASE)
_LISTS = ("content-encoding", "transfer-encoding")
_PARSER = StatusAndHeadersParser([], verify=False)


class _Damage(Exception):
    """The next record cannot be found, so the rest of the file cannot be read."""


def read_records(file: BinaryIO, name: str, bytes_max: int) -> Iterator[dict[str, Any]]:
    """Yield a row for each record. Raises BadRow with the file's name and the offset."""
    archive, watcher = _Archive(), skipping_watcher()
    warn = cache(RUNNING.warn or warnings.warn)  # Each text is reported once.
    try:
        for place, headers, block, ending in archive.split(file, name, bytes_max):
            try:
                whole = _check_block(headers, block, ending, bytes_max)
                row = _make_row(headers, whole, bytes_max, warn)
            except BadRow as error:
                if watcher is None:
                    raise BadRow(
                        f"{name}, {place}: {error}. To skip such records, pass max_bad_records"
                    ) from None
                watcher.set_aside(BadRow(f"{place}: {error}"), _find_url(headers), file=name)
            else:
                yield row
    except UnreadableKind as error:
        raise BadRow(f"{name}: {error}") from None
    except Exception as error:
        if not (isinstance(error, _Damage) or compression.is_damage(error)):
            raise
        remedy = _REPLACE if origin_of(name)[0] == name else _STORE_WHOLE
        raise BadRow(f"{name}, {archive.locate_damage(error)}: {error}. {remedy}") from None


class _Archive:
    """Divides a file into records, and keeps track of their offsets."""

    def __init__(self) -> None:
        self._place = "offset 0"
        self._is_compressed = False
        self._decompressed_bytes = 0
        self._record_start = 0
        self._member_start = self._member_offset = 0
        """Where the latest gzip member starts in the decompressed data, and in the file."""

    def split(
        self, file: BinaryIO, name: str, bytes_max: int
    ) -> Iterator[tuple[str, Headers, bytes | None, bytes]]:
        """Yield each record's place, headers and block, and the line breaks after the block.

        The block is None if it exceeds `bytes_max`.
        """
        content = self._open(file, name)
        _, line = _skip_blank_lines(content)
        if line.startswith(b"filedesc://"):
            raise UnreadableKind(
                "the file has the older ARC format, which is not supported. Convert it "
                "(`warcio recompress`)"
            )
        if not _VERSION.fullmatch(line):
            found = f"starts with {shown(line[:20])}" if line else "is empty"
            raise _Damage(f"the file {found}, but a web archive starts with 'WARC/'")
        while line:
            self._record_start = content.tell() - len(line)
            self._place = self._describe_place()
            headers = _read_headers(content, line)
            block = _read_block(content, headers, bytes_max)
            # Reading ahead also verifies the checksum of the record's gzip member.
            ending, line = _skip_blank_lines(content)
            if not b"WARC/".startswith(line[:5]):
                raise _Damage(
                    f"the record is followed by {shown(line[:20])} instead of another record, so "
                    "its Content-Length is wrong or the file is damaged"
                )
            if not line and block and ending.count(b"\n") < 2:
                raise _Damage(_ENDS_EARLY)
            if block and _INNER_RECORD in block and _matches_digest(headers, block) is False:
                raise _Damage("the record's Content-Length seems to include the next record")
            yield self._place, headers, block, ending

    def locate_damage(self, error: Exception) -> str:
        if not isinstance(error, _Damage) and self._member_start > self._record_start:
            return f"offset {self._member_offset}"
        return self._place

    def _describe_place(self) -> str:
        if self._member_start == self._record_start:
            return f"offset {self._member_offset}"
        suffix = " of the decompressed data" if self._is_compressed else ""
        return f"offset {self._record_start}{suffix}"

    def _open(self, file: BinaryIO, name: str) -> BinaryIO:
        head, file = peek(file)
        self._is_compressed = compression.is_compressed(head, name)
        if head.startswith(compression.GZIP):
            return join_blocks(self._decompress_gzip(file))
        try:
            return compression.open_decompressed(head, file, name)
        except UnreadableKind:
            if head.startswith(b"PK"):
                raise UnreadableKind(
                    "the file is a zip archive, such as a WACZ file, which is not supported. "
                    "Unpack it (`unzip`), and read the WARC files in it"
                ) from None
            raise

    def _decompress_gzip(self, file: BinaryIO) -> Iterator[bytes]:
        def note_member(offset: int) -> None:
            self._member_start, self._member_offset = self._decompressed_bytes, offset

        for block in compression.gzip_blocks(file, note_member):
            self._decompressed_bytes += len(block)
            yield block


def _skip_blank_lines(content: BinaryIO) -> tuple[bytes, bytes]:
    """Return the blank lines at the current position, and the line that follows them."""
    blank = bytearray()
    while (line := content.readline(HEADER_BYTES_MAX)) in _BLANK_LINES:
        blank += line
        if len(blank) > HEADER_BYTES_MAX:
            break
    return bytes(blank), line


def _read_headers(content: BinaryIO, line: bytes) -> Headers:
    header = bytearray(line)
    while line not in _BLANK_LINES:
        line = content.readline(HEADER_BYTES_MAX)
        header += line
        if len(header) > HEADER_BYTES_MAX:
            raise _Damage(f"the record's header exceeds {HEADER_BYTES_MAX:,} bytes")
        if not line:
            raise _Damage("the file ends within the record")
        if _VERSION.fullmatch(line):
            raise _Damage("another record starts within the record's header")
    return _parse_headers(bytes(header))


def _parse_headers(header: bytes) -> Headers:
    """Parse the fields that follow the first line. Of a repeated field, the first value counts."""
    # warcio would need quadratic time to join folded lines.
    fields = _PARSER.parse(io.BytesIO(_FOLD.sub(b"", header))).headers
    values = group_pairs((field.lower(), value) for field, value in fields)
    return {name: ",".join(found) if name in _LISTS else found[0] for name, found in values.items()}


def _read_block(content: BinaryIO, headers: Headers, bytes_max: int) -> bytes | None:
    stated = headers.get("content-length", "")
    if not re.fullmatch(r"[0-9]{1,20}", stated):
        raise _Damage(f"the record's Content-Length is {shown(stated) if stated else 'missing'}")
    remaining = int(stated)
    block = content.read(remaining) if remaining <= bytes_max else None
    remaining -= len(block or b"")
    while remaining and block is None and (skipped := content.read(min(remaining, READ_BYTES))):
        remaining -= len(skipped)
    if remaining:
        raise _Damage(_ENDS_EARLY)
    return block


def _check_block(headers: Headers, block: bytes | None, ending: bytes, bytes_max: int) -> bytes:
    """Return the block if it is known to be the record's whole content, or raise BadRow."""
    if block is None:
        raise BadRow(f"the record exceeds the limit of {bytes_max:,} bytes")
    if "warc-segment-number" in headers:
        raise BadRow("the record is a segment of a larger one, and segments cannot be joined")
    # Some writers put too few or too many line breaks between records, but so does a wrong length.
    if block and ending not in _ENDINGS and not _matches_digest(headers, block):
        raise BadRow(
            f"the record is followed by {shown(ending[:20])} instead of two line breaks, so its "
            "Content-Length may be wrong"
        )
    return block


def _matches_digest(headers: Headers, block: bytes) -> bool | None:
    """Compare a block with the record's digest. Returns None if there is no usable digest."""
    algorithm, _, stated = headers.get("warc-block-digest", "").lower().partition(":")
    if algorithm not in ("md5", "sha1", "sha256", "sha512"):
        return None
    digest = hashlib.new(algorithm, block, usedforsecurity=False).digest()
    return stated.rstrip("=") in (
        digest.hex(),
        base64.b32encode(digest).decode().lower().rstrip("="),
    )


def _make_row(
    headers: Headers, block: bytes, bytes_max: int, warn: Callable[[str], None]
) -> dict[str, Any]:
    record_type = headers.get("warc-type", "").lower()
    if not record_type:
        raise BadRow("the record has no WARC-Type")
    url, content_type, status = _find_url(headers), headers.get("content-type"), None
    is_http = record_type in ("response", "request", "revisit") and (
        (url or "").lower().startswith(("http:", "https:"))
        or (content_type or "").lower().startswith("application/http")
    )
    if is_http:
        status, http, block = _split_http(block, is_request=record_type == "request")
        content_type = http.get("content-type")
        encodings = ",".join(http.get(name, "") for name in _LISTS)
        is_partial = "warc-truncated" in headers or status == 206 or record_type == "revisit"
        block = decode_body(block, encodings, bytes_max, warn, is_partial=is_partial)
    return {
        "url": url,
        "date": _parse_date(headers.get("warc-date", ""), warn),
        "type": record_type,
        "status": status,
        "content_type": content_type,
        "payload": block,
    }


def _split_http(block: bytes, *, is_request: bool) -> tuple[int | None, Headers, bytes]:
    """Return the status, the headers and the body of an HTTP message."""
    start = len(block) - len(block.lstrip(b"\r\n")) if block.startswith(_BLANK_LINES) else 0
    while True:
        match = _STATUS.match(block, start)
        if not match and (not is_request or start == len(block)):
            return None, {}, block  # A response in HTTP/0.9 is only a body.
        end = _HEADER_END.search(block, start, HEADER_BYTES_MAX)
        if not end and len(block) > HEADER_BYTES_MAX:
            raise BadRow(f"the HTTP header exceeds {HEADER_BYTES_MAX:,} bytes")
        stop = end.end() if end else len(block)
        status = int(match[1]) if match else None
        is_interim = status in range(100, 200) and _STATUS.match(block, stop)
        if not is_interim:
            return status, _parse_headers(block[start:stop]), block[stop:]
        start = stop


def _find_url(headers: Headers) -> str | None:
    url = headers.get("warc-target-uri")
    return url[1:-1] if url and url[0] + url[-1] == "<>" else url  # Wget writes the brackets.


def _parse_date(text: str, warn: Callable[[str], None]) -> datetime | None:
    if not text:
        return None
    try:
        # WARC 1.1 also allows a year or a month alone.
        date = datetime.fromisoformat(text + {4: "-01-01", 7: "-01"}.get(len(text), ""))
        return date.astimezone(UTC) if date.tzinfo else date.replace(tzinfo=UTC)
    except ValueError, OverflowError:
        warn(_ODD_DATE)
        return None
