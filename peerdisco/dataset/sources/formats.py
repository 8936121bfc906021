"""The file formats of `read`, and their detection from a file's name or first bytes."""

import zipfile
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, BinaryIO, NamedTuple
from urllib.parse import urlsplit

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput
from peerdisco.dataflow.errors import BadRow
from peerdisco.dataflow.formats import text_of
from peerdisco.dataflow.texts.compression import is_text
from peerdisco.dataflow.texts.streams import HEAD_BYTES, peek
from peerdisco.dataset.sources.files import File, inspect_files
from peerdisco_common.urls import WEB

ARROW = "arrow"
DELTA = "delta"
EXCEL = "excel"
WARC = "warc"
FORMATS = {
    "text": ("txt", "text", "log", "md"),
    "csv": ("csv", "tsv"),
    "json": ("json",),
    "jsonl": ("jsonl", "ndjson"),
    "parquet": ("parquet", "parq", "pq"),
    ARROW: ("arrow", "arrows", "feather", "ipc"),
    EXCEL: ("xlsx", "xlsm", "xls"),
    "files": (),
    DELTA: (),
    WARC: (),
}
"""The file name extensions of each format."""
FALLBACKS = {"geojson": "json", "psv": "csv", "tab": "csv", "warc": WARC, "wet": WARC, "wat": WARC}
"""The formats of rarer extensions, for a name that has none of the others."""
SNIFFED_FILES_MAX = 16
"""The number of files whose first bytes are examined, if their names tell no format."""

ZIP = b"PK\x03\x04"
OLE = b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1"
"""The start of an `.xls` workbook, and of any workbook that is protected by a password."""
FEATHER_1 = b"FEA1"


class Content(NamedTuple):
    """The detected content of a file, and the `format` option with which `read` can read it.

    `format` is empty if `read` does not support the content.
    """

    description: str
    format: str = ""
    remedy: str = ""

    def explain(self, name: str) -> str:
        """Return an error message that explains how to read the file `name`."""
        remedy = self.remedy or f"pass the format {self.format!r}"
        return f"{name} is {self.description}: {remedy}"


_BY_MAGIC = {
    b"PAR1": Content("a Parquet file", "parquet"),
    b"ARROW1": Content("an Arrow file", ARROW),
    b"\xff\xff\xff\xff": Content("an Arrow stream", ARROW),
    FEATHER_1: Content("a Feather file", ARROW),
    OLE: Content("an Office file, such as an Excel workbook", EXCEL),
    b"SQLite format 3": Content("a SQLite database", remedy="use read_sql"),
}
_SAVE_AS = "save it as .xlsx or CSV"
_BY_MEMBER = {
    "workbook.bin": Content("a binary workbook (.xlsb)", remedy=_SAVE_AS),
    "workbook.xml": Content("an Excel workbook", EXCEL),
    "content.xml": Content("an OpenDocument file, such as an .ods spreadsheet", remedy=_SAVE_AS),
}
_MARKUP = Content("HTML or XML", remedy=f"open it in a spreadsheet program, and {_SAVE_AS}")
_BINARY = Content(
    "a binary file in a format that read does not know",
    remedy="convert it, or pass the format 'files' to receive its bytes",
)


def format_from_name(name: str) -> str:
    """Return the format of a file's last known extension, or "" if there is none."""
    path = urlsplit(name).path if name.startswith(WEB) else name
    extensions = path.rpartition("/")[2].lower().split(".")[:0:-1]
    candidates = [
        file_format
        for index, extension in enumerate(extensions)
        for file_format in FORMATS
        if extension in FORMATS[file_format]
        if index == 0 or file_format not in (ARROW, EXCEL)  # These are not read compressed.
    ]
    candidates += [FALLBACKS[extension] for extension in extensions if extension in FALLBACKS]
    return candidates[0] if candidates else ""


def formats_from_names(files: Sequence[File]) -> dict[str, str]:
    """Map each format that the file names indicate to the first file with that format."""
    formats: dict[str, str] = {}
    for file in files:
        formats.setdefault(format_from_name(file.name), file.name)
    if "json" in formats:
        formats.pop("jsonl", None)  # The format json reads JSON lines too.
    return formats


def detect_format(cluster: Cluster, name: str, files: Sequence[File]) -> str:
    """Return the format that all files of a source share.

    If there is none, raise BadInput with advice for these files.
    """
    formats = formats_from_names(files)
    if len(formats) == 1 and "" not in formats:
        return next(iter(formats))
    problem = f"the names of the files in {name} do not tell one format"
    if len(formats.keys() - {""}) > 1:
        examples = " and ".join([file for key, file in formats.items() if key][:2])
        raise BadInput(
            f"{problem}, such as {examples}: read each format separately with its own file pattern"
        )
    examined = files[:SNIFFED_FILES_MAX]
    inspected = inspect_files(
        cluster, examined, lambda data, file: describe_content(data, file.name)
    )
    contents = [] if isinstance(inspected, Exception) else inspected
    if len({content.format for content in contents}) == 1:
        if contents[0].format in ("parquet", ARROW, EXCEL):
            return contents[0].format
        if contents[0].format == "json":
            raise BadInput(
                f"{problem}: they look like JSON, so pass the format, as in read(..., 'json')"
            )
    for file, content in zip(examined, contents, strict=False):
        if content.format not in ("csv", "json") and content is not _MARKUP:
            raise BadInput(f"{problem}. {content.explain(file.name)}")
    is_single_url = "://" in name and [file.name for file in files] == [name]
    folder_hint = ". If this URL is a folder, end it with a slash" if is_single_url else ""
    raise BadInput(
        f"{problem}: pass the format, as in read(..., 'csv'). The formats are "
        f"{', '.join(FORMATS)}; jsonl has one row in each line{folder_hint}"
    )


def describe_content(file: BinaryIO, name: str) -> Content:
    """Identify a file's content from its first bytes. This moves the file's position."""
    known, file = identify_binary(file)
    if known:
        return known
    head = text_of(file, name).read(HEAD_BYTES)
    if not is_text(head):
        return _BINARY
    first = head.lstrip(b"\xef\xbb\xbf\xff\xfe\x00 \t\r\n")[:1]  # after any byte order mark
    if first == b"<":
        return _MARKUP
    return Content("JSON", "json") if first in (b"{", b"[") else Content("text", "csv")


def identify_binary(file: BinaryIO) -> tuple[Content | None, BinaryIO]:
    """Check whether a file has a well-known binary format.

    Returns the content or None, and a file object from which to continue reading instead of `file`.
    """
    head, file = peek(file)
    if head.startswith(ZIP) and file.seekable():
        members: list[str] = []
        with suppress(zipfile.BadZipFile), zipfile.ZipFile(file) as archive:
            members = [name.rpartition("/")[2] for name in archive.namelist()]
        file.seek(0)
        return next((_BY_MEMBER[name] for name in _BY_MEMBER if name in members), None), file
    matches = (content for magic, content in _BY_MAGIC.items() if head.startswith(magic))
    return None if is_text(head) else next(matches, None), file


def refuse_binary(file: Any, name: str) -> Any:
    """Raise BadRow if a file has a well-known binary format.

    Otherwise, return a file object from which to continue reading.
    """
    known, file = identify_binary(file)
    if known:
        raise BadRow(known.explain(name))
    return file
