"""The messages between a node and the process that makes its previews and downloads.

Each message is prefixed with its length. Pure: it does no I/O and reads no clock.

An exporter is a short-lived process that creates a preview or a download from some sources, which
are blobs or task outputs. The node sends `Export`, and then only answers `Open` and `Read`
requests. The exporter therefore needs no token or address, and can read nothing else. See
`api/exporting.py` and `exporter/` for the two sides.
"""

import re

from peerdisco_common.codec import Message

READ_BYTES_MAX = 4 << 20
FRAME_BYTES_MAX = 2 * READ_BYTES_MAX
IMAGE_BYTES_MAX = 32 << 20
"""A larger image is downloaded, but not shown."""
IMAGE_HEAD_BYTES = 16

_IMAGES = {
    "image/png": rb"\x89PNG\r\n\x1a\n",
    "image/jpeg": rb"\xff\xd8\xff",
    "image/gif": rb"GIF8[79]a",
    "image/webp": rb"RIFF....WEBP",
}


class Export(Message, frozen=True, array_like=True):
    """The node's request to the exporter: which preview or download to make.

    Attributes:
        sources: How many sources there are.
        name: The name of the file that the sources make up; empty for the results of a job.
        is_text: Whether the sources are chunks of lines, even if stored as records.
        form: The format of a download; empty for what is stored, and CSV for records.
        columns: Names for the columns, as in `Records.save`.
        has_items: Whether the sources are the results of items.
        parts: The name of each source, if they are the Parquet parts of one table.
        hides_errors: Whether only the class of an item's exception is shown.
        hides_commands: Whether the items are shell commands, of which only the exit code and the
            output after a success are shown.
        is_batch: Whether the source is a batch of results, which is copied without its exceptions.
        uploaded: The names of the last `parts`, if they are only to be checked against the others.
    """

    sources: int
    name: str = ""
    is_text: bool = False
    is_preview: bool = False
    form: str = ""
    columns: tuple[str, ...] = ()
    has_items: bool = False
    parts: tuple[str, ...] = ()
    hides_errors: bool = False
    hides_commands: bool = False
    is_batch: bool = False
    uploaded: tuple[str, ...] = ()

    @property
    def is_converted(self) -> bool:
        """Whether the export must convert its data, even if it consists of a single file.

        That is necessary, for example, to add partition columns.
        """
        return bool(self.form or self.columns or (self.parts and "/" in self.parts[0]))


class Open(Message, frozen=True, array_like=True, tag=True):
    """Asks the node to open a source; the response is `Opened`."""

    source: int


class Opened(Message, frozen=True, array_like=True):
    """The node's response to `Open`, with the size of the source.

    If the source is the result of an item that crashed, `lost` is the item's number and error.
    """

    size: int
    lost: tuple[int, str] | None = None


class Read(Message, frozen=True, array_like=True, tag=True):
    """Asks the node to send exactly `size` bytes of a source, starting at `offset`."""

    source: int
    offset: int
    size: int


class ExportPiece(Message, frozen=True, array_like=True, tag="Piece"):
    """The next bytes of a download, or a whole preview as JSON.

    Attributes:
        form: The format that was written; empty for what is stored.
        is_last: Whether this is the last piece; a download without one is incomplete.
    """

    data: bytes
    form: str = ""
    is_last: bool = False


class Refusal(Message, frozen=True, array_like=True, tag=True):
    """Reports why an export has failed. For unexpected errors, `trace` goes to the node's log."""

    message: str
    trace: str = ""


FromExporter = Open | Read | ExportPiece | Refusal


def image_type(head: bytes) -> str:
    """Return the media type of a raster image, detected from its first bytes.

    Return an empty string for any other content, including SVG.
    """
    return next((kind for kind, start in _IMAGES.items() if re.match(start, head, re.DOTALL)), "")
