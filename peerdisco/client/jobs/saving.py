"""Saves a job's records to a path, tag or URL as one text, CSV, JSON or Parquet file.

The file is written to a temporary directory, and replaces the target only when it is complete. The
writers are in `dataflow/writing/`, and tasks use them too.
"""

import bz2
import gzip
import lzma
import re
import shutil
import tempfile
import threading
from collections.abc import Callable, Iterator
from compression import zstd
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import Any, BinaryIO
from urllib.parse import unquote, urlsplit

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput, as_bad_input
from peerdisco.client.simulating import check_write
from peerdisco.client.steps.current import Steps
from peerdisco.client.storage.chunks import whole
from peerdisco.client.storage.entries import entry_of
from peerdisco.client.storage.sources import sources_of
from peerdisco.client.storage.upload import upload
from peerdisco.client.tagging.tagnames import istag, parse_tag
from peerdisco.client.warnings import warn
from peerdisco.dataflow.writing.cells import with_columns
from peerdisco.dataflow.writing.content import Content, write_parquet, write_text
from peerdisco.dataflow.writing.exact_csv import ExactCsv, Mapper
from peerdisco.dataflow.writing.formulas import Formulas
from peerdisco.dataflow.writing.texts import JSON, TextWriter
from peerdisco.host.hardware.allowance import allowed_cores
from peerdisco.spec.writing.written_output import EXTENSIONS, FORMATS, PARQUET, is_tag
from peerdisco.stores.urls import open_store
from peerdisco_common.local_paths import from_url_path, with_slashes
from peerdisco_common.urls import FILE, has_scheme

GZIP_LEVEL = 6
THREADS_MAX = 8
"""More threads would only wait for the one that downloads the rows and writes the text."""


COMPRESSIONS: dict[str, Callable[[Path], Any]] = {
    "gz": lambda path: gzip.open(path, "wb", GZIP_LEVEL),  # noqa: SIM115 - the caller closes it
    "bz2": lambda path: bz2.BZ2File(path, "wb"),
    "xz": lambda path: lzma.open(path, "wb"),  # noqa: SIM115 - likewise
    "zst": lambda path: zstd.ZstdFile(path, "wb"),
}
"""The function that opens a file for writing, by the last extension of its name."""
OTHER_COMPRESSIONS = ("7z", "br", "deflate", "gzip", "lz4", "lzma", "snappy", "zip", "zstd")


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
    name = with_slashes(target)
    if name.startswith(FILE):
        name = from_url_path(unquote(urlsplit(name).path))
    extension, compression = _split_extensions(name)
    form = form or (JSON if extension == JSON else EXTENSIONS.get(extension, ""))
    if form not in (*FORMATS, JSON):
        reason = f"unknown format {form!r}" if form else "its name does not end with a known format"
        raise BadInput(
            f"cannot save to {name}: {reason}; pass format='text', 'csv', 'json', 'jsonl' or "
            "'parquet', or end the name with .txt, .csv, .json, .jsonl or .parquet"
        )
    if compression in OTHER_COMPRESSIONS and form != "parquet":
        raise BadInput(
            f"cannot save to {name}: .{compression} is not supported; end the name with one of "
            f".{', .'.join(COMPRESSIONS)}"
        )
    if form in (JSON, "jsonl", "parquet") and len(set(columns)) < len(columns):
        raise BadInput(f"cannot save to {name}: the columns {', '.join(columns)} need unique names")
    if spreadsheet and form != "csv":
        raise BadInput(f"cannot save to {name}: spreadsheet=True is for CSV, not for {form}")
    formulas = Formulas(as_text=spreadsheet)
    with stage_file(cluster, name, form) as path, as_bad_input():
        if form == PARQUET:
            _save_parquet(content, path)
        else:
            opened = COMPRESSIONS[compression](path) if compression else path.open("wb")
            with opened as file, _mapping_in_threads() as map_in_order:
                writer = TextWriter(form, lambda: file, formulas)
                if content.is_exact and form == "csv" and not spreadsheet:
                    tables = (with_columns(table, columns) for table in content.tables())
                    writer.exact = ExactCsv.of_file(tables, map_in_order)
                write_text(content, writer, map_in_order)
    if not is_tag(name):
        Steps.current.note_saved(name)
    if warning := formulas.warning():
        warn(f"{name}: {warning}")


@contextmanager
def _mapping_in_threads() -> Iterator[Mapper]:
    threads = min(allowed_cores(), THREADS_MAX)
    with ThreadPoolExecutor(threads) as pool:
        # A pool refuses work once the main thread has ended, as in an `atexit` handler.
        is_usable = threading.main_thread().is_alive()
        yield partial(pool.map, buffersize=2 * threads) if is_usable else map


def _save_parquet(content: Content, path: Path) -> None:
    from peerdisco.dataflow.writing.parquet import ParquetWriter, rewrite

    # A pipe cannot be written again.
    beside = None if path.exists() else path.parent
    with tempfile.TemporaryDirectory(dir=beside) as folder, ExitStack() as opened:
        pieces: list[Path] = []

        def next_file() -> BinaryIO:
            pieces.append(Path(folder, str(len(pieces))))
            return opened.enter_context(pieces[-1].open("wb"))

        writer = ParquetWriter(next_file)
        opened.callback(writer.abandon)
        write_parquet(content, writer)
        opened.close()
        if len(pieces) == 1 and beside:
            pieces[0].replace(path)
            return
        with path.open("wb") as file:
            rewrite([partial(piece.open, "rb") for piece in pieces], file, writer.shape)


def _split_extensions(name: str) -> tuple[str, str]:
    """Return a file name's format extension and its compression extension, which may be empty."""
    parts = re.split(r"[.@]", name.rpartition("/")[2].lower())
    if len(parts) > 1 and parts[-1] in (*COMPRESSIONS, *OTHER_COMPRESSIONS):
        return parts[-2], parts[-1]
    return parts[-1], ""


@contextmanager
def stage_file(cluster: Cluster, name: str, form: str) -> Iterator[Path]:
    """Provide a temporary path, and move or upload the file to the target if the block succeeds."""
    if not has_scheme(name):
        target = Path(name)
        if target.exists() and not target.is_file():  # a pipe, or the terminal
            yield target
            return
        check_write(target)
        target = target.resolve()  # replace the file that a link points to
        if not target.parent.is_dir():
            raise FileNotFoundError(f"cannot save to {name}: no directory {target.parent}")
        with tempfile.TemporaryDirectory(prefix=".peerdisco-", dir=target.parent) as folder:
            yield Path(folder) / "new"
            if target.exists():  # a private file stays private
                shutil.copymode(target, Path(folder) / "new")
            (Path(folder) / "new").replace(target)
        return
    check_write(name)
    with tempfile.TemporaryDirectory(prefix="peerdisco-") as folder:
        stem = re.split(r"[.@]", name.rpartition("/")[2])[0]
        path = Path(folder) / f"{re.sub('[^A-Za-z0-9_-]+', '_', stem)}.{form}"
        yield path
        if istag(name):
            _store_in_tag(cluster, name, path)
            return
        if not find_spec("fsspec"):
            raise BadInput(f"{name} needs fsspec: pip install fsspec")
        open_store(name).put(str(path))


def _store_in_tag(cluster: Cluster, tag: str, path: Path) -> None:
    """Replace a tag's contents with a file. Line-based formats are chunked for later jobs."""
    from peerdisco.client.ddfs import DDFS  # slow to import
    from peerdisco.client.storage.chunk_contents import Chunking
    from peerdisco.client.storage.chunking import store

    ref = parse_tag(tag)
    if path.suffix in (".parquet", ".json"):
        [blob] = upload(cluster, [whole(path)], tag=ref.name)
        urls = [entry_of(blob, path.name)]
    else:
        [chunks] = store(cluster, sources_of([path]), Chunking(), tag=ref.name)
        urls = [entry_of(chunk.blob, path.name, chunk.part) for chunk in chunks]
    DDFS(cluster).put(tag, urls)
