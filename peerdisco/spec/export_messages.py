"""What a node and its exporter send each other, in length-framed messages. Pure.

An *exporter* is a short-lived process that makes a preview or a download of some *sources*: blobs
or kept outputs. The node sends `Export`, and then only answers `Open` and `Read`. So the exporter
needs no token and no address, and reads nothing else. Next: `api/exporting.py` and `exporter/`.
"""

from __future__ import annotations

import re
import struct

from peerdisco_common.codec import Message

LENGTH = struct.Struct(">I")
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
    """

    sources: int
    name: str = ""
    is_text: bool = False
    is_preview: bool = False
    form: str = ""
    columns: tuple[str, ...] = ()
    has_items: bool = False
    parts: tuple[str, ...] = ()

    @property
    def is_converted(self) -> bool:
        """Whether even a single file cannot be sent as stored; it lacks its partition columns."""
        return bool(self.form or self.columns or (self.parts and "/" in self.parts[0]))


class Open(Message, frozen=True, array_like=True, tag=True):
    """Asks the node to open a source; the response is `Opened`."""

    source: int


class Opened(Message, frozen=True, array_like=True):
    """The size of an opened source; or in `lost` the number and error of a crashed item."""

    size: int
    lost: tuple[int, str] | None = None


class Read(Message, frozen=True, array_like=True, tag=True):
    """Asks for a frame with exactly these bytes of a source."""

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
    """Why the export ends. `trace` is for the node's log, if the reason is unexpected."""

    message: str
    trace: str = ""


FromExporter = Open | Read | ExportPiece | Refusal


def image_type(head: bytes) -> str:
    """The media type of a raster image, by its first bytes; empty for all else, such as SVG."""
    return next((kind for kind, start in _IMAGES.items() if re.match(start, head, re.DOTALL)), "")
