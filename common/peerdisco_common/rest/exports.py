"""The JSON messages of the REST API about files, results and their previews; see `messages.py`."""

from __future__ import annotations

import enum

from peerdisco_common.rest.messages import View


class PreviewKind(enum.StrEnum):
    """The kind of content in a preview."""

    TABLE = "table"
    TEXT = "text"
    IMAGE = "image"
    NONE = "none"
    """There is no preview; `Preview.message` says why."""
    PENDING = "pending"
    """The preview is still being made: ask again."""


class Preview(View, frozen=True, kw_only=True):
    """The beginning of a job's results or of a file.

    Attributes:
        columns: The names of a table's columns.
        rows: A cell for each column: text, which ends with `…` if it is cut, or null.
        numeric: For each column whether it has numbers and nothing else.
        text: The first lines of a text.
        has_more: Whether further rows or lines follow.
        more_columns: How many columns are left out.
        formats: The values that `format` may have in its download; none for a file that is only
            downloaded as it was stored.
        output: The tag or folder that a job has written; its rows then list the parts there.
        message: Why there is no preview.
    """

    kind: PreviewKind
    columns: tuple[str, ...] = ()
    rows: tuple[tuple[str | None, ...], ...] = ()
    numeric: tuple[bool, ...] = ()
    text: str = ""
    has_more: bool = False
    more_columns: int = 0
    formats: tuple[str, ...] = ()
    output: str = ""
    message: str = ""


class FileKind(enum.StrEnum):
    """How a file is stored."""

    FILE = "file"
    """A file that was pushed whole and unchanged."""
    LINES = "lines"
    RECORDS = "records"
    BLOB = "blob"
    """A blob without a name, or from a Disco client: only its content shows what it is."""
    LINK = "link"
    """A link to another tag, or to a URL outside the cluster. It has no download."""


class FileView(View, frozen=True, kw_only=True):
    """A file of a tag.

    Attributes:
        id: Names the file in routes. It stays the same while the tag has the file.
        name: For display: its name, or else its URL.
        url: The URL of its first entry, without credentials.
        entries: How many entries of the tag it consists of.
        stored_bytes: The compressed size of one copy; -1 if that is unknown.
    """

    id: str
    name: str
    kind: FileKind
    url: str
    entries: int = 1
    stored_bytes: int = -1


class FilePage(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/tags/{name}/files`, newest first.

    Attributes:
        total: How many files the tag has.
        next: Pass as `first` for the next page; 0 at the end.
        is_whole: Whether they make one text or table, which `.../download` and `.../preview` give.
    """

    files: tuple[FileView, ...]
    total: int
    next: int = 0
    is_whole: bool = False


class TagCopies(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/tags/{name}/copies`, counted now. Links are not followed.

    Attributes:
        wanted: The number of copies that each blob should have.
        blobs: How many were counted, the newest first.
        has_more: Whether the tag has more blobs than were counted.
        fewest: The lowest number of copies of any blob, on responding nodes and without caches.
        lacking: How many blobs have fewer than are wanted.
        silent: Nodes that seem alive and did not respond, so that there may be more copies.
    """

    wanted: int
    blobs: int
    has_more: bool
    fewest: int
    lacking: int
    silent: int
