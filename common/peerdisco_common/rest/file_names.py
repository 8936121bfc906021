"""Records the names of files in the entries of tags, both for whole files and for chunks.

Pure: it does no I/O and reads no clock.

An entry has one of Disco's URLs (`disco_urls.py`) after the blob's own. Disco's names allow few
characters, so the real file name takes the place of Disco's volume:

    disco://localhost/ddfs/name=june%20sales.csv/blob/b3-.../june_sales_csv$TIME
    disco://localhost/ddfs/name=june%20sales.csv/blob/b3-.../june_sales_csv:lines-501-900

The first is an unmodified file, the second a chunk; a chunk without numbers covers the whole file.

A name in which nothing was replaced uses `vol0`. Earlier releases always wrote `vol0`, so in their
names an underscore may stand for any character.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from hashlib import blake2b
from urllib.parse import quote, unquote

from peerdisco_common.rest.disco_urls import ALIAS, VOLUME, blob_of, disco_blob_url, stamp

DISCO_NAME_MAX = 511
"""The maximum length of a name for Disco's clients."""
HOST = "localhost"
NAMED = "name="
OPEN_END = "-open"
"""Ends the Disco name of a file's last chunk, if the chunk's final newline is not in the file."""
WRITTEN = "@written"
"""Ends the Disco name of a table's part, which a pushed file could otherwise imitate."""

_REPLACED = re.compile(r"[^A-Za-z0-9_\-@:]")
_NUMBER = re.compile(r"[0-9]{1,18}")
_COMPRESSION = re.compile(r"(?<=.)\.(gz|gzip|bz2|xz|lzma|zst|zstd|lz4|br|zip)$", re.IGNORECASE)
_INVISIBLE = re.compile(r"[\x00-\x1f\x7f-\x9f\u200b-\u200f\u2028-\u202e\u2060-\u206f\ufeff]")
# Characters that would end a part of the URL, split a line of URLs, or control a terminal. The rest
# of a name stays readable.
_QUOTED = re.compile(
    r"[\x00-\x20\x7f-\xa0\s%/$?#\u00ad\u200b-\u200f\u202a-\u202e\u2060-\u206f\ufeff\ud800-\udfff]+"
)


@dataclass(frozen=True, slots=True)
class Part:
    """The range of a file's lines or records that one chunk contains.

    Attributes:
        unit: What is counted: `lines` or `records`.
        first: The number of the first unit, from 1; 0 for the whole file.
    """

    unit: str = "lines"
    first: int = 0
    last: int = 0

    def __str__(self) -> str:
        """Return the text to display before the file's name, such as `lines 501 to 900 of `."""
        return f"{self.unit} {self.first} to {self.last} of " if self.first else ""


@dataclass(frozen=True, slots=True)
class FileName:
    """The name of the file that a blob came from.

    Attributes:
        name: The file's name, without directories. Bytes that are not valid UTF-8 appear as
            surrogate escapes.
        part: The part of the file that the blob contains, or None if the blob is the unmodified
            file.
        is_exact: Whether `name` is the exact original name. If not, an underscore may have replaced
            another character.
    """

    name: str
    part: Part | None = None
    is_exact: bool = True

    def __str__(self) -> str:
        return f"{self.part or ''}{printable_name(self.name)}"


@dataclass(frozen=True, slots=True)
class StoredFile:
    """The entries of a tag that form one file: a single blob, or its chunks in order.

    Attributes:
        name: The file's name; None if the entry has none. Its `part` has numbers only if some of
            the file's chunks are known to be missing.
    """

    name: FileName | None
    entries: tuple[Sequence[str], ...]

    @property
    def content_name(self) -> str:
        """A name that describes the stored content, derived from the file's name.

        For chunks, the range of lines or records precedes the name, and a compression suffix such
        as `.gz` is removed.
        """
        if self.name is None or self.name.part is None:
            return self.name.name if self.name else ""
        return f"{self.name.part}{without_compression(self.name.name)}"


def stored_files(entries: Iterable[Sequence[str]]) -> Iterator[StoredFile]:
    """Group a tag's entries into files, in order. Several files may have the same name.

    Chunks are grouped only while each starts where the previous one ended, so that a missing chunk
    is never hidden.
    """
    run: list[Sequence[str]] = []
    whole: FileName | None = None
    for entry in entries:
        name = file_name(entry)
        joined = _join_chunks(whole, name)
        if run and joined is None:
            yield _stored_file(whole, run)
            run = []
        whole = joined or name
        run.append(entry)
    if run:
        yield _stored_file(whole, run)


def file_id(file: StoredFile) -> str:
    """Return an id for a stored file, which is a hash of its tag entries.

    The id does not depend on the position of the entries in the tag.
    """
    urls = "\n".join(" ".join(entry) for entry in file.entries)
    return blake2b(urls.encode(errors="surrogatepass"), digest_size=12).hexdigest()


def _join_chunks(before: FileName | None, after: FileName | None) -> FileName | None:
    """Merge the names of two consecutive chunks of a file into a name that covers both.

    The result is None if the second chunk does not directly follow the first.
    """
    if before is None or after is None or before.part is None or after.part is None:
        return None
    is_same_file = before.name == after.name and before.part.unit == after.part.unit
    is_adjacent = before.part.last + 1 == after.part.first
    if not (before.part.first and is_same_file and is_adjacent):
        return None
    return FileName(before.name, Part(before.part.unit, before.part.first, after.part.last))


def _stored_file(name: FileName | None, entries: Sequence[Sequence[str]]) -> StoredFile:
    # A file of one chunk has no numbers, so a lone numbered chunk is only part of a file.
    if name is not None and name.part is not None and name.part.first == 1 and len(entries) > 1:
        name = FileName(name.name, Part(name.part.unit))
    return StoredFile(name, tuple(entries))


def file_name(entry: Sequence[str]) -> FileName | None:
    """Return the name of the file that a tag entry contains, or None if the entry has no name."""
    alias = next(filter(None, map(ALIAS.fullmatch, entry)), None)
    if alias is None:
        return None
    name, is_whole, _ = alias["name"].partition("$")
    if not alias["volume"].startswith(NAMED):
        return FileName(name, is_exact="_" not in name and len(name) < DISCO_NAME_MAX)
    real = unquote(alias["volume"].removeprefix(NAMED), errors="surrogateescape")
    if is_whole:
        return FileName(real)
    unit, first, last = (*name.rpartition(":")[2].split("-"), "0", "0")[:3]
    numbers = (int(text) if _NUMBER.fullmatch(text) else 0 for text in (first, last))
    return FileName(real, Part(unit, *numbers))


def as_uploaded[E: Sequence[str]](entry: E) -> E | tuple[str, str]:
    """Return an entry as it was uploaded, if it has since received the name of a table's part."""
    is_renamed = len(entry) > 2 and is_written_part(entry[1:2])
    return (entry[0], entry[-1]) if is_renamed else entry


def is_file(entry: Sequence[str]) -> bool:
    """Return True if a tag entry is a whole uploaded file, rather than a chunk of one.

    Only the entry's URLs are examined. A chunk from a Disco client has the same kind of name as a
    file, and is recognized by the host in its URL.
    """
    alias = next(filter(None, map(ALIAS.fullmatch, entry)), None)
    return alias is not None and alias["host"] == HOST and "$" in alias["name"]


def upload_stamp(entry: Sequence[str]) -> str:
    """Return the upload timestamp that a tag entry records, or "" if it records none.

    Only the entry of a whole file has such a timestamp.
    """
    alias = next(filter(None, map(ALIAS.fullmatch, entry)), None)
    return alias["name"].partition("$")[2] if alias else ""


def readable(entry: Sequence[str]) -> tuple[str, ...]:
    """Return the URLs from which a tag entry can be read. Disco-style URLs become `blob:` URLs."""
    return tuple(dict.fromkeys(blob_of(url) or url for url in entry))


def file_url(blob: str, name: str, now: float) -> str:
    """Build the Disco URL that records the name of a file that was stored as one blob."""
    safe = disco_name(name)
    volume = VOLUME if safe == name and "_" not in name else _volume(name)
    return disco_blob_url(HOST, blob, f"{safe}${stamp(now)}", volume)


def written_part_url(blob: str, name: str, now: float) -> str:
    """Build the URL that records the name of a table's file that a job has written.

    The URL is like that of `file_url`, with a marker for job output.
    """
    safe = disco_name(name)[: DISCO_NAME_MAX - len(WRITTEN)]
    return disco_blob_url(HOST, blob, f"{safe}{WRITTEN}${stamp(now)}", _volume(name))


def is_written_part(entry: Sequence[str]) -> bool:
    """Return True if a tag entry contains a URL from `written_part_url`."""
    return any(f"{WRITTEN}$" in url for url in entry)


def chunk_url(blob: str, name: str, part: Part, *, is_open: bool = False) -> str:
    """Build a URL that records which file a chunk came from, and the chunk's position in it."""
    end = f"{part.unit}-{part.first}-{part.last}" if part.first or is_open else part.unit
    end += OPEN_END if is_open else ""
    return disco_blob_url(HOST, blob, f"{disco_name(name)}:{end}", _volume(name))


def safe_name(name: str) -> str:
    """Replace each character that Disco does not allow in names with an underscore."""
    return _REPLACED.sub("_", name)


def disco_name(name: str) -> str:
    """Convert a file name to a name that Disco's clients accept.

    Unsafe characters are replaced, and a long name is truncated.
    """
    return safe_name(name)[:DISCO_NAME_MAX]


def without_compression(name: str) -> str:
    """Remove a suffix such as `.gz` from a file name."""
    return _COMPRESSION.sub("", name)


def printable_name(name: str) -> str:
    """A name for display, with invisible characters escaped."""
    name = name.encode(errors="backslashreplace").decode()
    return _INVISIBLE.sub(lambda found: found[0].encode("unicode_escape").decode(), name)


def _volume(name: str) -> str:
    try:
        return NAMED + _QUOTED.sub(_quote_match, name)
    except UnicodeEncodeError:  # a lone surrogate: no file has one, but a program may pass it
        return NAMED + _QUOTED.sub(_quote_match, printable_name(name))


def _quote_match(run: re.Match[str]) -> str:
    return quote(run[0], safe="", errors="surrogateescape")
