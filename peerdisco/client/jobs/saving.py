"""Writes records as text, CSV, JSON lines or Parquet to a path, a tag or a URL.

The file is written to a temporary directory, and replaces the target only when it is complete.
"""

from __future__ import annotations

import bz2
import csv
import dataclasses
import gzip
import io
import json
import lzma
import math
import os
import re
import shutil
import tempfile
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from importlib import import_module
from itertools import chain
from operator import is_
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, TextIO, cast
from urllib.parse import unquote, urlsplit

from peerdisco.client.errors import BadInput
from peerdisco.client.jobs.formulas import Formulas
from peerdisco.client.storage.chunks import whole
from peerdisco.client.storage.entries import entry_of
from peerdisco.client.storage.sources import sources_of
from peerdisco.client.storage.upload import upload
from peerdisco.client.tagging.tagnames import istag, parse_tag
from peerdisco.client.warnings import warn
from peerdisco_common.urls import FILE, has_scheme

if TYPE_CHECKING:
    import pyarrow as pa

    from peerdisco.client.cluster import Cluster

GZIP_LEVEL = 6
EXTENSIONS = {
    "txt": "text",
    "text": "text",
    "csv": "csv",
    "jsonl": "jsonl",
    "ndjson": "jsonl",
    "parquet": "parquet",
}
"""The format of each file extension. In the name of a tag, @ stands for the dot."""
COMPRESSIONS: dict[str, Callable[[Path], Any]] = {
    "gz": lambda path: gzip.open(path, "wb", GZIP_LEVEL),  # noqa: SIM115 - the caller closes it
    "bz2": lambda path: bz2.BZ2File(path, "wb"),
    "xz": lambda path: lzma.open(path, "wb"),  # noqa: SIM115 - likewise
    "zst": lambda path: import_module("zstandard").open(path, "wb"),
}
"""Opens a file for writing, by the last extension of its name."""
OTHER_COMPRESSIONS = ("7z", "br", "deflate", "gzip", "lz4", "lzma", "snappy", "zip", "zstd")
_JSON = json.JSONEncoder(ensure_ascii=False, allow_nan=False)
_SIMPLE = frozenset({str, int, float, bool, bytes, type(None)})


class Content(NamedTuple):
    """What is to be saved; each format reads it once, as records or as a table.

    Attributes:
        row: Turns a record into the fields of the columns. Raises BadInput.
        cell: Has the last word on each cell of CSV.
    """

    columns: Sequence[str]
    records: Iterable[Any]
    row: Callable[[Any], tuple[Any, ...]]
    to_arrow: Callable[[], pa.Table]
    cell: Callable[[str], str] = str


def save(
    cluster: Cluster,
    content: Content,
    target: str | Path,
    form: str | None,
    *,
    spreadsheet: bool = False,
) -> None:
    """Write a file as `Records.save` describes. The cluster is used only if the target is a tag."""
    columns = content.columns
    name = os.fspath(target)
    if name.startswith(FILE):
        name = unquote(urlsplit(name).path)
    extension, compression = _extension(name)
    form = form or EXTENSIONS.get(extension, "")
    if form not in WRITERS:
        reason = f"unknown format {form!r}" if form else "its name does not end with a known format"
        raise BadInput(
            f"cannot save to {name}: {reason}; pass format='text', 'csv', 'jsonl' or 'parquet', or "
            "end the name with .txt, .csv, .jsonl or .parquet"
        )
    if compression in OTHER_COMPRESSIONS and form != "parquet":
        raise BadInput(
            f"cannot save to {name}: .{compression} is not supported; end the name with one of "
            f".{', .'.join(COMPRESSIONS)}"
        )
    if form in ("jsonl", "parquet") and len(set(columns)) < len(columns):
        raise BadInput(f"cannot save to {name}: the columns {', '.join(columns)} need unique names")
    if spreadsheet and form != "csv":
        raise BadInput(f"cannot save to {name}: spreadsheet=True is for CSV, not for {form}")
    formulas = Formulas(as_text=spreadsheet)
    content = content._replace(cell=formulas.checked)
    with _delivered(cluster, name, form) as path:
        if form == "parquet":
            WRITERS[form](content, str(path))
            return
        with COMPRESSIONS[compression](path) if compression else path.open("wb") as file:
            # JSON must be UTF-8, and has this escape for the surrogates of undecodable bytes.
            errors = "backslashreplace" if form == "jsonl" else "surrogateescape"
            text = io.TextIOWrapper(cast("Any", file), "utf-8", errors, newline="")
            WRITERS[form](content, text)
            text.flush()
            text.detach()
    if warning := formulas.warning():
        warn(f"{name}: {warning}")


def _extension(name: str) -> tuple[str, str]:
    """The extension of a name's format, and that of its compression if it has one."""
    parts = re.split(r"[.@]", name.rpartition("/")[2].lower())
    if len(parts) > 1 and parts[-1] in (*COMPRESSIONS, *OTHER_COMPRESSIONS):
        return parts[-2], parts[-1]
    return parts[-1], ""


@contextmanager
def _delivered(cluster: Cluster, name: str, form: str) -> Iterator[Path]:
    """A path to write to. The file is moved or uploaded to its target if the block succeeds."""
    if not has_scheme(name):
        target = Path(name)
        if target.exists() and not target.is_file():  # a pipe, or the terminal
            yield target
            return
        target = target.resolve()  # replace the file that a link points to
        if not target.parent.is_dir():
            raise FileNotFoundError(f"cannot save to {name}: no directory {target.parent}")
        with tempfile.TemporaryDirectory(prefix=".peerdisco-", dir=target.parent) as folder:
            yield Path(folder) / "new"
            if target.exists():  # a private file stays private
                shutil.copymode(target, Path(folder) / "new")
            (Path(folder) / "new").replace(target)
        return
    with tempfile.TemporaryDirectory(prefix="peerdisco-") as folder:
        stem = re.split(r"[.@]", name.rpartition("/")[2])[0]
        path = Path(folder) / f"{re.sub('[^A-Za-z0-9_-]+', '_', stem)}.{form}"
        yield path
        if istag(name):
            _store(cluster, name, path)
            return
        try:
            from fsspec.core import url_to_fs
        except ImportError as error:
            raise BadInput(f"{name} needs fsspec: pip install 'peerdisco[fsspec]'") from error
        files, place = url_to_fs(name)
        files.put_file(str(path), place)


def _store(cluster: Cluster, tag: str, path: Path) -> None:
    """Make a file the only content of a tag. Text is chunked, for the tasks of later jobs."""
    from peerdisco.client.ddfs import DDFS  # these load zstandard
    from peerdisco.client.storage.chunk_contents import Chunking
    from peerdisco.client.storage.chunking import store

    ref = parse_tag(tag)
    if path.suffix == ".parquet":
        [blob] = upload(cluster, [whole(path)], tag=ref.name)
        urls = [entry_of(blob, path.name)]
    else:
        [chunks] = store(cluster, sources_of([path]), Chunking(), tag=ref.name)
        urls = [entry_of(chunk.blob, path.name, chunk.part) for chunk in chunks]
    DDFS(cluster).put(tag, urls)


def _text(content: Content, file: TextIO) -> None:
    for record in content.records:
        fields = (record,) if isinstance(record, str) else content.row(record)
        line = "\t".join(map(_as_text, fields)).removesuffix("\n")
        if "\n" in line:
            raise BadInput(
                f"the record {record!r:.100} has a line end within it, so it would be several "
                "lines of a text: strip the line end, or save as CSV or JSON lines"
            )
        file.write(line + "\n")


def _csv(content: Content, file: TextIO) -> None:
    table = csv.writer(_UnixLineEnds(file))
    rows = chain([content.columns], map(content.row, content.records))
    table.writerows(map(content.cell, map(_as_cell, row)) for row in rows)


class _UnixLineEnds:
    r"""Ends the rows of a CSV writer with `\n`.

    With that as its `lineterminator` it leaves a `\r` in a field unquoted before Python 3.13.
    """

    def __init__(self, file: TextIO) -> None:
        self._file = file

    def write(self, row: str) -> int:
        """Write a whole row."""
        return self._file.write(row.removesuffix("\r\n") + "\n")


def _json_lines(content: Content, file: TextIO) -> None:
    for row in map(content.row, content.records):
        fields = dict(zip(content.columns, row, strict=True))
        try:
            line = _JSON.encode(fields)
        except (TypeError, ValueError):  # few records need the slower way
            line = _JSON.encode(_as_json(fields))
        file.write(line + "\n")


def _parquet(content: Content, path: str) -> None:
    from pyarrow import parquet

    from peerdisco.dataflow.columns.tables import for_parquet

    table = content.to_arrow()
    try:
        table = for_parquet(table)
    except ValueError as error:
        raise BadInput(str(error)) from None
    parquet.write_table(table, path)


def _as_cell(value: object) -> str:
    """Readers of CSV take an empty field for a missing value."""
    return "" if value is None else _as_text(value)


def _as_text(value: Any) -> str:
    if isinstance(value, bytes):
        return value.decode(errors="backslashreplace")
    return str(_without_arrays(value))


def _without_arrays(value: Any) -> Any:
    """The value with lists for its arrays at any depth, since their text is shortened and rounded.

    A value without arrays is returned itself. Raises BadInput.
    """
    if type(value) in _SIMPLE:
        return value
    if isinstance(value, list | tuple | deque):
        items = list(map(_without_arrays, value))
        if all(map(is_, items, value)):
            return value
        return tuple(items) if isinstance(value, tuple) else items
    if (fields := _fields(value)) is not None:
        plain = {name: _without_arrays(one) for name, one in fields.items()}
        return value if all(map(is_, plain.values(), fields.values())) else plain
    return _without_arrays(_elements(value)) if _is_array(value) else value


def _fields(value: Any) -> dict[Any, Any] | None:
    if dataclasses.is_dataclass(type(value)):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    return value if isinstance(value, dict) else None


def _is_array(value: Any) -> bool:
    """Whether it is an array, a column or a table of any library. Numbers of numpy are not."""
    if hasattr(type(value), "to_pylist"):  # arrays of Arrow have no shape
        return True
    shape = getattr(value, "shape", None)
    return isinstance(shape, tuple) and bool(shape) and hasattr(type(value), "__getitem__")


def _elements(array: Any) -> Any:
    """A list, or a dictionary for a Series with labels. Raises BadInput for a table."""
    kind = type(array)  # pandas has an attribute for each label, so the class is asked
    method = next((one for one in ("tolist", "to_list", "to_pylist") if hasattr(kind, one)), None)
    if method is None or hasattr(kind, "columns"):
        raise BadInput(
            f"a {kind.__name__} cannot be saved as one field: yield its content as lists or "
            "dictionaries, or yield a table as Columns(table)"
        )
    elements = getattr(array, method)()
    if not hasattr(kind, "to_dict"):
        return elements
    labels = array.index.tolist()
    if array.index.name is None and labels == list(range(len(labels))):
        return elements
    if len(set(map(str, labels))) < len(labels) or not array.index.is_unique:
        raise BadInput(
            f"a {kind.__name__} whose labels repeat cannot be saved: yield list(series.items())"
        )
    return dict(zip(labels, elements, strict=True))


def _as_json(value: Any) -> Any:
    """The closest JSON value: null for NaN and infinity, and text if nothing else fits."""
    if (fields := _fields(value)) is not None:
        value = fields
    elif _is_array(value):
        value = _elements(value)
    elif hasattr(value, "tolist"):  # numbers of numpy
        value = value.tolist()
    match value:
        case dict():
            return {_as_name(key): _as_json(one) for key, one in value.items()}
        case list() | tuple() | set() | frozenset():
            return [_as_json(one) for one in value]
        case float():
            return value if math.isfinite(value) else None
        case None | int() | str():
            return value
        case _:
            return _as_text(value)


def _as_name(key: object) -> object:
    return key if key is None or isinstance(key, str | int) else _as_text(key)


WRITERS: dict[str, Callable[[Content, Any], None]] = {
    "text": _text,
    "csv": _csv,
    "jsonl": _json_lines,
    "parquet": _parquet,
}
