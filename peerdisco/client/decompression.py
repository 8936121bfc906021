"""Compressed inputs of the client, recognised by their first bytes and read decompressed.

A truncated or damaged input is an error, never a shorter input.
"""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import BinaryIO

from peerdisco.client.errors import BadInput
from peerdisco.dataflow.errors import UnreadableKind
from peerdisco.dataflow.formats import FileFormat, detect
from peerdisco.dataflow.texts import compression
from peerdisco.dataflow.texts.streams import HEAD_BYTES, peek


def format_of(path: Path) -> FileFormat:
    """The format of a local file."""
    with path.open("rb") as file:
        return detect(file.read(HEAD_BYTES), path.name)


@contextmanager
def decompressed(file: BinaryIO, name: str, *, archives: bool = False) -> Iterator[BinaryIO]:
    """The decompressed content of a file, or the file itself if it is not compressed.

    Damage found inside the `with` block raises BadInput. So does an unsupported format, unless
    `archives` is set; then the file is yielded unchanged.
    """
    head, whole = peek(file)
    with ExitStack() as spool:
        if compression.is_zip(head) and not whole.seekable():
            copy = spool.enter_context(tempfile.TemporaryFile(prefix="peerdisco-"))
            shutil.copyfileobj(whole, copy)
            copy.seek(0)
            whole = copy
        try:
            yield compression.opened(head, whole, name, archives=archives)
        except UnreadableKind as error:
            raise BadInput(f"{name}: {error}") from error
        except Exception as error:
            if not compression.is_damage(error):
                raise
            raise BadInput(f"{name} is damaged or truncated: {error}") from error
