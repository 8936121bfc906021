"""The JSON messages of the REST API about files, results and their previews; see `messages.py`.

This module is pure.
"""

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


class PartitionView(View, frozen=True, kw_only=True):
    """One partition of a table. Its `values` are formatted like the cells of a `Preview`."""

    values: tuple[str | None, ...]
    rows: int
    files: int


class TableView(View, frozen=True, kw_only=True):
    """The schema and partitions of a table that is stored as Parquet files in a tag.

    Attributes:
        schema: The name and the Arrow type of each column, up to 1,000.
        partitions: Up to 1,000 non-empty partitions, those with the highest values first.
    """

    schema: tuple[tuple[str, str], ...]
    column_count: int
    partition_by: tuple[str, ...]
    partitions: tuple[PartitionView, ...]
    partition_count: int


class Preview(View, frozen=True, kw_only=True):
    """The beginning of a job's results or of a file.

    Attributes:
        columns: The names of a table's columns.
        rows: The table's rows. Each cell is null or text, which ends with `…` if it was cut.
        numeric: For each column, whether it contains only numbers.
        text: The first lines, if the content is text.
        has_more: Whether further rows or lines follow.
        more_columns: How many columns are left out.
        formats: The formats in which the content can be downloaded. It is empty if the file can
            only be downloaded as it is stored.
        output: The tag or folder that the job has written, if any. `rows` then lists the files in
            that tag or folder.
        message: Why there is no preview.
        types: The Arrow type of each column; empty unless the data has typed columns.
        row_count: How many rows the whole table has; -1 if that is unknown.
        is_count_partial: Whether there were too many files to count them all. Both `row_count` and
            the partitions in `table` then cover only some of the files.
        table: The schema and the partitions, if the preview covers a whole tag of Parquet files.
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
    types: tuple[str, ...] = ()
    row_count: int = -1
    is_count_partial: bool = False
    table: TableView | None = None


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
        id: The file's identifier in API paths. It does not change while the file is in the tag.
        name: The file's name for display, or its URL if it has no name.
        url: The URL of the file's first entry, without credentials.
        entries: How many entries of the tag make up the file.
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
        next: Pass as `first` for the next page; 0 at the end.
        is_whole: Whether all files together form one text or table, which `.../download` and
            `.../preview` serve.
        is_table: Whether the files are the Parquet parts of one table.
    """

    files: tuple[FileView, ...]
    total: int
    next: int = 0
    is_whole: bool = False
    is_table: bool = False


class TagCopies(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/tags/{name}/copies`: how well a tag's blobs are replicated.

    The copies are counted for each request. Links to other tags are not followed.

    Attributes:
        wanted: The number of copies that each blob should have.
        blobs: How many blobs were examined, starting with the newest.
        has_more: Whether the tag has more blobs than were counted.
        fewest: The lowest number of copies of any blob. Cached copies and copies on unresponsive
            nodes are not counted.
        lacking: How many blobs have fewer copies than `wanted`.
        silent: How many living nodes did not respond; they may hold further copies.
    """

    wanted: int
    blobs: int
    has_more: bool
    fewest: int
    lacking: int
    silent: int
