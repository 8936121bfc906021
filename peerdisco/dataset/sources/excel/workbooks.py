"""Access to the rows of workbooks, through openpyxl for `.xlsx` and xlrd for `.xls`.

Both libraries expose number formats and error values, which faster libraries discard.
"""

import io
import re
import zipfile
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from typing import Any, BinaryIO, NamedTuple, Protocol

from peerdisco.dataflow.errors import BadRow
from peerdisco.dataflow.texts.streams import peek
from peerdisco.dataset.sources.excel.cells import (
    REGIONAL_FORMATS,
    Cell,
    Kind,
    Row,
    convert_number,
    name_cell,
)
from peerdisco.dataset.sources.excel.package import MAIN, Package, TooLarge, join_runs
from peerdisco.dataset.sources.formats import OLE, ZIP, describe_content

LOADED_BYTES_MAX = 512 << 20
"""The maximum size of what is loaded: an `.xls` file, or all but the sheets of an `.xlsx`."""

_ESCAPE = re.compile("_x([0-9A-Fa-f]{4})_")
"""Matches an escaped UTF-16 code unit, such as a carriage return or the `_` of a literal escape."""
_NECESSARY_ESCAPE = re.compile("_x(00[01][0-9A-Fa-f]|005[Ff])_")
"""The escapes in workbooks from openpyxl, which stores names such as `a_x1024_b` unescaped."""
AUTHOR = "peerdisco"
"""Marks the workbooks that `write` has made."""
_MERGE = re.compile(rb"""<(?:\w+:)?mergeCell\s[^<>]*?\bref\s*=\s*["']([^"'<>]+)["']""")


class Merge(NamedTuple):
    """Merged cells that span several rows. `column` is the position of their first column."""

    first_row: int
    last_row: int
    column: int


class Workbook(Protocol):
    """An open workbook, with the names of its sheets. It may also have a Power Pivot data model."""

    names: list[str]
    has_data_model: bool
    is_output: bool
    """Whether `write` has made the workbook, so that its text cells are strings."""
    has_results: bool
    """Whether a formula in the rows so far has had a stored result other than 0."""

    def rows(self, sheet: str) -> Iterator[Row]:
        """Yield the rows of a sheet."""

    def list_merges(self, sheet: str) -> Iterator[Merge]:
        """Yield the merged cells of a sheet that span several rows."""


@contextmanager
def report_damage(name: str) -> Iterator[None]:
    """Convert the errors of the Excel libraries to BadRow.

    These errors have no common base class.
    """
    try:
        yield
    except BadRow, ImportError, MemoryError:
        raise
    except TooLarge:
        raise _too_large(name) from None
    except Exception as error:
        if getattr(error, "errno", None):  # The disk or the network has failed.
            raise
        raise BadRow(
            f"{name} cannot be read as a workbook ({error.__cause__ or error!s:.200}). It may be "
            "damaged, or protected by a password. If Excel opens it, save it again as .xlsx"
        ) from None


def open_workbook(file: BinaryIO, name: str) -> Workbook:
    """Open a workbook according to its content, whatever its name is. Raises BadRow."""
    if not file.seekable():
        file = io.BytesIO(_read_whole(file, name))
    head, file = peek(file)
    if not head:
        raise BadRow(f"{name} is empty, so it is not a workbook")
    with report_damage(name):
        if head.startswith(OLE):
            return _Xls(_read_whole(file, name))
        if head.startswith(ZIP):
            package = Package(zipfile.ZipFile(file), LOADED_BYTES_MAX)
            root = package.load(package.main) if package.main.endswith(".xml") else None
            if root is not None and root.tag.endswith("workbook"):
                return _Xlsx(package, root, name)
            file.seek(0)
        raise BadRow(describe_content(file, name).explain(f"{name} is not an Excel workbook. It"))


def _read_whole(file: BinaryIO, name: str) -> bytes:
    data = file.read(LOADED_BYTES_MAX + 1)
    if len(data) > LOADED_BYTES_MAX:
        raise _too_large(name)
    return data


def _too_large(name: str) -> BadRow:
    return BadRow(
        f"{name} is too large: more than {LOADED_BYTES_MAX >> 20} MiB of it would have to be "
        "loaded at once. Save the sheet as CSV"
    )


def _unescape(text: str, escapes: re.Pattern[str]) -> str:
    if "_x" not in text:
        return text
    units = escapes.sub(lambda escape: chr(int(escape[1], 16)), text)
    return units.encode("utf-16", "surrogatepass").decode("utf-16", "replace")


class _Xlsx:
    """A workbook whose sheets are streamed.

    This uses openpyxl's parser directly. Its public iterator cannot tell a formula without a result
    from an empty cell, and drops cells beyond the size that the sheet declares, which may be wrong.
    """

    def __init__(self, package: Package, workbook: Any, name: str) -> None:
        sheets = list(package.list_sheets(workbook))
        self._package = package
        self._parts = dict(reversed(sheets))
        self.names = [sheet for sheet, _ in sheets]
        if workbook.tag != f"{MAIN}workbook" or not all(part for _, part in sheets):
            raise BadRow(
                f"{name} has sheets that cannot be read. Save it again as an ordinary .xlsx "
                "workbook, and not as Strict Open XML"
            )
        self.has_data_model = any(part.startswith("xl/model/") for part in package.parts)
        self._escapes = _NECESSARY_ESCAPE if package.is_from("openpyxl") else _ESCAPE
        self.is_output = package.is_from(f">{AUTHOR}</dc:creator>")
        self._is_1904 = _is_set(workbook, "workbookPr", "date1904")
        self.has_results = False
        self._is_uncalculated = _is_set(workbook, "calcPr", "fullCalcOnLoad")
        self._strings = list(package.read_strings())
        self._formats = list(package.read_number_formats()) or [""]

    def rows(self, sheet: str) -> Iterator[Row]:
        parser = import_module("openpyxl.worksheet._reader").WorkSheetParser(
            None, self._strings, data_only=True
        )
        for element in self._package.stream(self._parts[sheet]):
            if element.tag == f"{MAIN}row":
                number, parsed = parser.parse_row(element)
                cells = {
                    stored["column"] - 1: cell
                    for stored, xml in zip(parsed, element, strict=True)
                    if (cell := self._convert(stored, xml))
                }
                element.clear()
                parser.row_dimensions.clear()
                if cells:
                    yield Row(number, cells)
            elif element.tag == f"{MAIN}is":  # The parser would validate the string's fonts.
                plain = element.makeelement(f"{MAIN}t", {})
                plain.text = join_runs(element)
                element[:] = [plain]

    def list_merges(self, sheet: str) -> Iterator[Merge]:
        # They follow the rows. A search is much faster than parsing the sheet twice.
        for reference in self._package.search(self._parts[sheet], b"mergeCell", _MERGE):
            left, top, _, bottom = import_module("openpyxl.utils").range_boundaries(reference)
            if top < bottom:
                yield Merge(top, bottom, left - 1)

    def _convert(self, stored: dict[str, Any], xml: Any) -> Cell | None:
        value = stored["value"]
        kind = stored["data_type"]
        is_formula = (self._is_uncalculated or not value) and xml.find(f"{MAIN}f") is not None
        self.has_results |= bool(is_formula and value)
        if value is None or value == "":
            is_empty_string = kind in ("s", "str") and len(xml) > 1
            return Cell(Kind.NO_RESULT, "=") if is_formula and not is_empty_string else None
        if kind == "n":
            if is_formula and not value and self._is_uncalculated:
                return Cell(Kind.DOUBTFUL_ZERO, "0")
            return convert_number(value, self._find_format(stored), is_1904=self._is_1904)
        if kind == "b":
            return Cell(Kind.BOOLEAN, str(value).lower())
        if kind == "d":
            return Cell(Kind.DATE, str(value))
        return Cell(Kind.ERROR if kind == "e" else Kind.TEXT, _unescape(value, self._escapes))

    def _find_format(self, stored: dict[str, Any]) -> str:
        style: int = stored["style_id"] or 0
        if not 0 <= style < len(self._formats):
            cell = name_cell(stored["row"], stored["column"] - 1)
            raise ValueError(f"the style of {cell} is missing, so it may be a number or a date")
        return self._formats[style]


def _is_set(workbook: Any, tag: str, attribute: str) -> bool:
    values = (element.get(attribute, "") for element in workbook.iterfind(MAIN + tag))
    return any(value.lower() in ("1", "true") for value in values)


class _Xls:
    """A workbook in the format of Excel 97 to 2003, whose sheets have at most 65,536 rows."""

    def __init__(self, data: bytes) -> None:
        self._xlrd = import_module("xlrd")
        self._book = self._xlrd.open_workbook(
            file_contents=data,
            logfile=io.StringIO(),
            formatting_info=True,
            on_demand=True,
            ragged_rows=True,
        )
        self.names = self._book.sheet_names()
        self.has_data_model = self.has_results = self.is_output = False

    def list_merges(self, sheet: str) -> Iterator[Merge]:
        for top, bottom, left, _ in self._book.sheet_by_name(sheet).merged_cells:
            if top + 1 < bottom:
                yield Merge(top + 1, bottom, left)

    def rows(self, sheet: str) -> Iterator[Row]:
        for number, row in enumerate(self._book.sheet_by_name(sheet).get_rows(), 1):
            cells = {
                index: self._convert(cell) for index, cell in enumerate(row) if cell.value != ""
            }
            if cells:
                yield Row(number, cells)

    def _convert(self, cell: Any) -> Cell:
        if cell.ctype == self._xlrd.XL_CELL_TEXT:
            return Cell(Kind.TEXT, cell.value)
        if cell.ctype == self._xlrd.XL_CELL_BOOLEAN:
            return Cell(Kind.BOOLEAN, "true" if cell.value else "false")
        if cell.ctype == self._xlrd.XL_CELL_ERROR:
            return Cell(Kind.ERROR, self._xlrd.error_text_from_code.get(cell.value, "#VALUE!"))
        key = self._book.xf_list[cell.xf_index].format_key
        stored = self._book.format_map.get(key)
        number_format = (stored and stored.format_str) or REGIONAL_FORMATS.get(key, "")
        return convert_number(cell.value, number_format, is_1904=bool(self._book.datemode))
