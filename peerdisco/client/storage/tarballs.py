"""Extracts the files of a tar archive into temporary files, for `DDFS.tarblobs`."""

import gzip
import shutil
import tarfile
from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path
from typing import IO

from peerdisco.client.errors import BadInput
from peerdisco.client.storage.sources import COPY_BYTES, SpooledInput
from peerdisco.dataflow.texts.compression import is_damage
from peerdisco_common.rest.file_names import safe_name

GZIP_LEVEL = 2


def read_members(
    tarball: str | Path, *, compress: bool, include: str, exclude: str, safe_names: bool
) -> Iterator[tuple[str, IO[bytes], int]]:
    """Yield the name, a temporary copy and the size of each selected file in a tar archive.

    `DDFS.tarblobs` describes the arguments. Raises BadInput if the archive is invalid or damaged.
    """
    try:
        with tarfile.open(tarball) as archive:
            for member in archive:
                wanted = include in member.name and not (exclude and exclude in member.name)
                content = archive.extractfile(member) if member.isfile() and wanted else None
                if content is not None:
                    name = member.name + (".gz" if compress else "")
                    name = safe_name(name) if safe_names else name
                    yield name, _spool(content, name, compress=compress), member.size
    except Exception as error:
        if not isinstance(error, tarfile.TarError) and not is_damage(error):
            raise
        raise BadInput(f"{tarball} is not a tar archive, or is damaged or truncated") from error


def _spool(content: IO[bytes], name: str, *, compress: bool) -> IO[bytes]:
    """Copy `content` into a temporary file, with gzip if `compress` is set, and rewind the file."""
    spool = SpooledInput.make()
    try:
        with (
            gzip.GzipFile(name, "wb", GZIP_LEVEL, spool) if compress else nullcontext(spool) as file
        ):
            shutil.copyfileobj(content, file, COPY_BYTES)
    except BaseException:
        spool.close()
        raise
    spool.seek(0)
    return spool
