"""Compares two stored versions of a file, to find out whether the file has only grown."""

import enum
import gzip
import zlib
from collections.abc import Generator, Sequence
from contextlib import closing
from typing import BinaryIO, cast

from peerdisco.client.cluster import Cluster
from peerdisco.client.opening import open_any
from peerdisco.dataflow.errors import NoText
from peerdisco.dataflow.formats import ReadOptions, identify
from peerdisco_common.rest.file_names import OPEN_END, file_name, is_file

BLOCK_BYTES = 1 << 20

type Entries = Sequence[Sequence[str]]


class Change(enum.Enum):
    """How the new version of a file differs from the old version."""

    NONE = enum.auto()
    GROWN = enum.auto()
    OTHER = enum.auto()


def compare(cluster: Cluster, old: Entries, new: Entries) -> Change:
    """Compare the contents of two files, each of which is one blob or a sequence of chunks.

    Equal blobs are not downloaded. Contents that cannot be decoded count as changed.
    """
    shared = 0
    while shared < min(len(old), len(new)) and old[shared][0] == new[shared][0]:
        shared += 1
    if shared == len(old):
        return Change.NONE if shared == len(new) else Change.GROWN
    with (
        closing(_read(cluster, old[shared:])) as old_blocks,
        closing(_read(cluster, new[shared:])) as new_blocks,
    ):
        try:
            unread = b""
            for block in old_blocks:
                while len(unread) < len(block) and (more := next(new_blocks, b"")):
                    unread += more
                if not unread.startswith(block):
                    return Change.OTHER
                unread = unread[len(block) :]
            return Change.GROWN if unread or next(new_blocks, b"") else Change.NONE
        except NoText, gzip.BadGzipFile, zlib.error, EOFError:
            return Change.OTHER


def _read(cluster: Cluster, entries: Entries) -> Generator[bytes]:
    for entry in entries:
        with open_any(cluster, entry[:1]) as blob:
            content = cast("BinaryIO", blob)
            name = file_name(entry)
            if not is_file(entry):
                form, content = identify(content)
                content = form.text(content, ReadOptions()) if form.is_chunk else content
            elif name is not None and name.name.endswith(".gz"):
                # Compressing the same contents again results in other bytes.
                content = cast("BinaryIO", gzip.GzipFile(fileobj=content))
            block = content.read(BLOCK_BYTES)
            while following := content.read(BLOCK_BYTES):
                yield block
                block = following
            if entry[-1].endswith(OPEN_END):
                block = block.removesuffix(b"\n")
            if block:
                yield block
