"""Detects compressed inputs by their first bytes, and decompresses them in the client.

A truncated or damaged input raises an error, and never appears as a shorter input.
"""

import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

from peerdisco.client.errors import BadInput
from peerdisco.dataflow.errors import UnreadableKind
from peerdisco.dataflow.formats import FileFormat, detect
from peerdisco.dataflow.texts import compression
from peerdisco.dataflow.texts.streams import HEAD_BYTES, peek


def format_of(path: Path) -> FileFormat:
    """Detect the format of a local file."""
    with path.open("rb") as file:
        return detect(file.read(HEAD_BYTES), path.name)


@contextmanager
def decompressed(file: BinaryIO, name: str, *, archives: bool = False) -> Iterator[BinaryIO]:
    """Yield the decompressed content of a file, or the file itself if it is not compressed.

    Damage found inside the `with` block raises BadInput. So does an unsupported format, unless
    `archives` is set; then the file is yielded unchanged.
    """
    with spooled(file) as (head, whole), report_damage(name):
        yield compression.open_decompressed(head, whole, name, archives=archives)


@contextmanager
def spooled(file: BinaryIO) -> Iterator[tuple[bytes, BinaryIO]]:
    """Provide a file's first bytes, and a stream of the whole file, for a `with` block.

    A zip archive that is not seekable is first copied to a temporary file.
    """
    head, whole = peek(file)
    if not compression.must_be_copied(head, whole):
        yield head, whole
        return
    with tempfile.TemporaryFile(prefix="peerdisco-") as copy:
        shutil.copyfileobj(whole, copy)
        copy.seek(0)
        yield head, copy


@contextmanager
def report_damage(name: str) -> Iterator[None]:
    """Convert the errors from a damaged or unsupported file to BadInput, naming the file."""
    try:
        yield
    except UnreadableKind as error:
        raise BadInput(f"{name}: {str(error).removeprefix(f'{name}: ')}") from error
    except Exception as error:
        if not compression.is_damage(error):
            raise
        raise BadInput(f"{name} is damaged or truncated: {error}") from error
