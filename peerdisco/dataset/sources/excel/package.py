"""Finds the sheets, strings and number formats among the parts of an `.xlsx` archive.

openpyxl's loader validates fonts, colours, names and views too, and refuses a workbook for any flaw
in them. It also expects each part at the path that Excel uses.
"""

import posixpath
import re
import zipfile
from collections.abc import Iterator
from importlib import import_module
from typing import IO, Any, NamedTuple
from urllib.parse import unquote

from peerdisco.dataset.sources.excel.cells import REGIONAL_FORMATS

MAIN = "{http://schemas.openxmlformats.org/spreadsheetml/2006/main}"
PROPERTIES_BYTES_MAX = 1 << 16
SEARCH_BYTES = 1 << 20

_LINK_ID = "{http://schemas.openxmlformats.org/officeDocument/2006/relationships}id"


class TooLarge(Exception):
    """The parts that must be loaded exceed their limit."""


class _Link(NamedTuple):
    kind: str
    part: str


class Package:
    """The parts of a workbook, which are named in lowercase and without a leading slash.

    Attributes:
        main: The part that lists the sheets, or an empty string if the archive has none.
    """

    def __init__(self, archive: zipfile.ZipFile, loaded_bytes_max: int) -> None:
        self._archive = archive
        self._bytes_left = loaded_bytes_max
        self.parts = {_normalize(member.filename): member for member in archive.infolist()}
        self.main = self._find_part(self._read_links(""), "officeDocument", "workbook.xml")
        self._links = self._read_links(self.main)

    def stream(self, part: str) -> Iterator[Any]:
        """Yield each XML element of a part when the element is complete."""
        with self._open(part) as source:
            for _, element in import_module("openpyxl.xml.functions").iterparse(source):
                yield element

    def search(self, part: str, word: bytes, pattern: re.Pattern[bytes]) -> Iterator[str]:
        """Yield the first group of each XML tag that contains `word` and matches a pattern."""
        rest = b""
        with self._open(part) as source:
            while block := source.read(SEARCH_BYTES):
                tags, mark, rest = (rest[-SEARCH_BYTES:] + block).rpartition(b">")
                if word in tags:
                    yield from (match[1].decode() for match in pattern.finditer(tags + mark))

    def load(self, part: str) -> Any:
        """Return the root element of a part. Raises TooLarge."""
        self._count(part)
        *_, root = self.stream(part)
        return root

    def list_sheets(self, workbook: Any) -> Iterator[tuple[str, str]]:
        """Yield the name and the part of each sheet of cells. A missing part has an empty name."""
        for sheet in workbook.iterfind("{*}sheets/{*}sheet"):
            kind, part = self._links.get(sheet.get(_LINK_ID), ("", ""))
            if kind != "chartsheet":
                yield sheet.attrib["name"], part if part in self.parts else ""

    def read_strings(self) -> Iterator[str]:
        """Yield the shared strings, without decoding their escapes. Raises TooLarge."""
        if part := self._find_part(self._links, "sharedStrings", "sharedstrings.xml"):
            self._count(part)
            for element in self.stream(part):
                if element.tag == f"{MAIN}si":
                    yield join_runs(element)
                    element.clear()

    def read_number_formats(self) -> Iterator[str]:
        """Yield the number format of each cell style. Raises TooLarge."""
        if not (part := self._find_part(self._links, "styles", "styles.xml")):
            return
        styles = self.load(part)
        codes = import_module("openpyxl.styles.numbers").BUILTIN_FORMATS | REGIONAL_FORMATS
        for custom in styles.iterfind("{*}numFmts//{*}numFmt"):
            codes[int(custom.get("numFmtId"))] = custom.get("formatCode", "")
        for entry in styles.iterfind("{*}cellXfs/*"):
            style = next(entry.iterfind(".//{*}xf"), entry)  # It may be one of several variants.
            yield codes.get(int(style.get("numFmtId") or 0), "")

    def is_from(self, program: str) -> bool:
        """Return True if the workbook's properties contain a lowercase text."""
        for part in self.parts.keys() & {"docprops/app.xml", "docprops/core.xml"}:
            with self._open(part) as properties:
                if program.encode() in properties.read(PROPERTIES_BYTES_MAX).lower():
                    return True
        return False

    def _open(self, part: str) -> IO[bytes]:
        return self._archive.open(self.parts[part])

    def _count(self, part: str) -> None:
        self._bytes_left -= self.parts[part].file_size
        if self._bytes_left < 0:
            raise TooLarge

    def _read_links(self, origin: str) -> dict[str, _Link]:
        """Return the relationships of a part by their IDs. The archive itself has an empty name."""
        folder, name = posixpath.split(origin)
        part = posixpath.join(folder, "_rels", f"{name}.rels")
        links = {}
        for link in self.load(part) if part in self.parts else ():
            target = _normalize(link.get("Target", ""), folder)
            kind = link.get("Type", "").rpartition("/")[2]
            links[link.get("Id", "")] = _Link(kind, target)
        return links

    def _find_part(self, links: dict[str, _Link], kind: str, usual_name: str) -> str:
        linked = [link.part for link in links.values() if link.kind == kind]
        named = [part for part in self.parts if posixpath.basename(part) == usual_name]
        return next(filter(self.parts.__contains__, [*linked, *named]), "")


def join_runs(string: Any) -> str:
    """Return the text of a string element, without its formatting and its phonetic guide."""
    runs = [string, *string.findall(f"{MAIN}r")]
    return "".join(text.text or "" for run in runs for text in run.findall(f"{MAIN}t"))


def _normalize(name: str, folder: str = "") -> str:
    path = posixpath.join(folder, unquote(name).replace("\\", "/"))
    return posixpath.normpath(path).lstrip("/").lower()
