"""File names in the entries of tags: of whole files and of chunks. Pure.

Beside the blob's own URL stands one of Disco's (`disco_urls.py`). Disco's names have few
characters, so what the file was really called stands there where Disco had the volume:

    disco://localhost/ddfs/name=june%20sales.csv/blob/b3-.../june_sales_csv$TIME
    disco://localhost/ddfs/name=june%20sales.csv/blob/b3-.../june_sales_csv:lines-501-900

The first is a file as it was, the second a chunk of one; without numbers it is all of the file.

A name in which nothing was replaced needs only `vol0`. Earlier releases wrote that always: in a
name of theirs an underscore may stand for any character.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from functools import lru_cache
from urllib.parse import quote, unquote

from peerdisco_webui.rest.disco_urls import ALIAS, VOLUME, blob_of, disco_blob_url, stamp

DISCO_NAME_MAX = 511
"""Characters of a name that Disco's programs see."""
HOST, NAMED = "localhost", "name="

_REPLACED = re.compile(r"[^A-Za-z0-9_\-@:]")
_NUMBER = re.compile(r"[0-9]{1,18}")
_UNSEEN = re.compile(r"[\x00-\x1f\x7f-\x9f\u200b-\u200f\u2028-\u202e\u2060-\u206f\ufeff]")
# What would end a part of the URL, split a line of them, or move things on a screen. The rest of a
# name stays readable.
_QUOTED = re.compile(
    r"[\x00-\x20\x7f-\xa0\s%/$?#\u00ad\u200b-\u200f\u202a-\u202e\u2060-\u206f\ufeff\ud800-\udfff]+"
)


@dataclass(frozen=True, slots=True)
class Part:
    """What a chunk holds of a file.

    Attributes:
        unit: What is counted: `lines` or `records`.
        first: The number of the first, from 1; 0 for all of the file.
        last: The number of the last.
    """

    unit: str = "lines"
    first: int = 0
    last: int = 0

    def __str__(self) -> str:
        """What goes before the name of the file."""
        return f"{self.unit} {self.first} to {self.last} of " if self.first else ""


@dataclass(frozen=True, slots=True)
class FileName:
    """What the file of a blob was called.

    Attributes:
        name: Without directories. Bytes that are not UTF-8 are as Python has them.
        part: What of it the blob holds: None when it is the file as it was.
        is_exact: Whether it was called just so; else an underscore may have been anything.
    """

    name: str
    part: Part | None = None
    is_exact: bool = True

    def __str__(self) -> str:
        """For people."""
        return f"{self.part or ''}{printable_name(self.name)}"


def file_name(entry: Sequence[str]) -> FileName | None:
    """The file that an entry of a tag names, if it does."""
    alias = next(filter(None, map(ALIAS.fullmatch, entry)), None)
    if alias is None:
        return None
    name, is_whole, _ = alias["name"].partition("$")
    if not alias["volume"].startswith(NAMED):
        return FileName(name, is_exact="_" not in name and len(name) < DISCO_NAME_MAX)
    real = _unquoted(alias["volume"].removeprefix(NAMED))
    if is_whole:
        return FileName(real)
    unit, first, last = (*name.rpartition(":")[2].split("-"), "0", "0")[:3]
    numbers = (int(each) if _NUMBER.fullmatch(each) else 0 for each in (first, last))
    return FileName(real, Part(unit, *numbers))


def is_file(entry: Sequence[str]) -> bool:
    """Whether a blob is a file as it was pushed, which stays as it is whatever it looks like.

    Disco's programs name their chunks like files, but by the host that took them.
    """
    alias = next(filter(None, map(ALIAS.fullmatch, entry)), None)
    return alias is not None and alias["host"] == HOST and "$" in alias["name"]


def readable(entry: Sequence[str]) -> tuple[str, ...]:
    """The readable URLs of an entry: those that only contain a name become that of the blob."""
    return tuple(dict.fromkeys(blob_of(url) or url for url in entry))


def file_url(blob: str, name: str, now: float) -> str:
    """A URL that contains the name of a file that was stored as a blob."""
    safe = disco_name(name)
    volume = VOLUME if safe == name and "_" not in name else _volume(name)
    return disco_blob_url(HOST, blob, f"{safe}${stamp(now)}", volume)


def chunk_url(blob: str, name: str, part: Part) -> str:
    """A URL that contains the file name of a chunk, and its position in the file."""
    end = f"{part.unit}-{part.first}-{part.last}" if part.first else part.unit
    return disco_blob_url(HOST, blob, f"{disco_name(name)}:{end}", _volume(name))


def safe_name(name: str) -> str:
    """A name with everything replaced that Disco's names may not have."""
    return _REPLACED.sub("_", name)


def disco_name(name: str) -> str:
    """What Disco's programs see of a name."""
    return safe_name(name)[:DISCO_NAME_MAX]


def printable_name(name: str) -> str:
    """A name for people and messages: invisible characters become numbers."""
    name = name.encode(errors="backslashreplace").decode()
    return _UNSEEN.sub(lambda found: found[0].encode("unicode_escape").decode(), name)


def _volume(name: str) -> str:
    try:
        return NAMED + _QUOTED.sub(_quoted, name)
    except UnicodeEncodeError:  # half an emoji: no file is called so, but a program may say it
        return NAMED + _QUOTED.sub(_quoted, printable_name(name))


@lru_cache(maxsize=1024)
def _unquoted(text: str) -> str:
    """Cached, for a file has many chunks."""
    return unquote(text, errors="surrogateescape")


def _quoted(run: re.Match[str]) -> str:
    return quote(run[0], safe="", errors="surrogateescape")
