"""Computes the digests by which a load recognizes the contents of a file.

The *contents* of a file are written as `SIZE-HEAD-DIGEST`. All three describe the decompressed
bytes. `HEAD` is a short digest of the longest beginning whose size is a power of two. With it, one
pass over a new file finds every known file that it begins with, however many files are known.
"""

import codecs
from collections.abc import Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, BinaryIO

from blake3 import blake3

from peerdisco.client.cluster import Cluster
from peerdisco.client.decompression import decompressed
from peerdisco.client.opening import open_any
from peerdisco.client.resolve import LazyCluster, Peer
from peerdisco.client.steps.current import read_recorded
from peerdisco.dataflow.errors import NoText
from peerdisco.dataflow.formats import ReadOptions, identify
from peerdisco.dataflow.texts.streams import READ_BYTES, join_blocks
from peerdisco.dataset.sources.deliveries import Delivery
from peerdisco.dataset.sources.excel.sheets import identify_sheet
from peerdisco.dataset.sources.files import FILES_AT_ONCE
from peerdisco.errors import PeerdiscoError
from peerdisco.spec.writing.written_output import without_credentials
from peerdisco_common.grouping import group_pairs
from peerdisco_common.urls import has_scheme

CLIENT_BYTES_MAX = 1 << 30
"""If the new files outside this machine are larger in total, a job computes their digests."""
HEAD_BYTES, DIGEST_BYTES = 4, 16
_BLANK = codecs.BOM_UTF8 + b" \t\r\n\0"
"""A file of only these bytes has the size 0, because it is what a failed download leaves."""


@dataclass(frozen=True)
class Scanner:
    """Reads files to find their contents.

    Attributes:
        options: The options of `read`, of which `sheet` and `decompress` affect the contents.
        sizes: The sizes of the contents to look for at the beginning of each file, by their head.
    """

    options: Mapping[str, Any]
    sizes: Mapping[str, Sequence[int]]

    @classmethod
    def looking_for(cls, beginnings: Iterable[str], options: Mapping[str, Any]) -> Scanner:
        """Return a scanner that notices if a file begins with one of the given contents."""
        parts = (contents.split("-") for contents in beginnings)
        return cls(options, group_pairs((head, int(size)) for size, head, _ in parts))

    def scan_all(self, files: Sequence[Delivery], peer: Peer) -> list[Delivery]:
        """Return the files, each with either its contents or the error that it has caused."""
        cluster = LazyCluster(peer)
        remote = [file for file in files if has_scheme(file.name)]
        scanned = {}
        if sum(file.stored_bytes for file in remote) > CLIENT_BYTES_MAX:
            from peerdisco.client.items import mapping  # Few loads need it.

            # The nodes may lack credentials or libraries that only the action will give them.
            with suppress(PeerdiscoError):
                results = mapping.map(self._scan, remote, name="file-digests", peer=peer)
                scanned = {file.name: file for file in results if file.contents}

        def scan_others() -> list[Delivery]:
            others = [file for file in files if file.name not in scanned]
            with ThreadPoolExecutor(FILES_AT_ONCE) as pool:
                return list(pool.map(partial(self._scan, cluster=cluster), others))

        found = read_recorded("compute digests", [file.name for file in files], scan_others)
        scanned |= {file.name: file for file in found}
        return [scanned[file.name] for file in files]

    def _scan(self, file: Delivery, cluster: Cluster | None = None) -> Delivery:
        try:
            with _open(file, LazyCluster(None) if cluster is None else cluster) as stored:
                sheet = ""
                if "sheet" in self.options:
                    sheet = identify_sheet(stored, file.name, self.options["sheet"])
                    stored.seek(0)
                if self.options.get("decompress") is False:
                    *beginnings, contents = self._digest(stored, sheet)
                else:
                    with decompressed(stored, file.name, archives=True) as content:
                        *beginnings, contents = self._digest(content, sheet)
        except Exception as error:  # The errors of fsspec have no common base class.
            kind = "" if isinstance(error, PeerdiscoError) else f"{type(error).__name__}: "
            return replace(file, error=without_credentials(f"{kind}{error}", file.location))
        return replace(file, contents=contents, beginnings=beginnings)

    def _digest(self, content: BinaryIO, sheet: str) -> Iterator[str]:
        """Yield the contents of the beginnings that may be known, and then of the whole file."""
        digest = blake3(sheet.encode())
        size, head, stops, known = 0, "", [1], set[int]()
        is_blank = True
        while block := content.read(min(stops[-1] - size, READ_BYTES)):
            digest.update(block)
            size += len(block)
            is_blank = is_blank and not block.strip(_BLANK)
            if size < stops[-1]:
                continue
            stops.pop()
            if not stops:  # The size is a power of two.
                head = digest.hexdigest(HEAD_BYTES)
                known = set(self.sizes.get(head, ()))
                stops = [2 * size, *sorted((s for s in known if size < s < 2 * size), reverse=True)]
            if size in known:
                yield f"{size}-{head}-{digest.hexdigest(DIGEST_BYTES)}"
        yield f"{0 if is_blank else size}-{head}-{digest.hexdigest(DIGEST_BYTES)}"


def _open(file: Delivery, cluster: Cluster) -> Any:
    if file.whole is not None:
        return file.whole.open(cluster)
    return join_blocks(_read_chunks(file.inputs, cluster))


def _read_chunks(entries: Sequence[Any], cluster: Cluster) -> Iterator[bytes]:
    """Yield the text of a file that a tag stores in chunks."""
    for entry in entries:
        with open_any(cluster, entry[:1]) as blob:
            form, content = identify(blob)  # type: ignore[arg-type]  # A blob is a binary file.
            with suppress(NoText):  # Records count as they are stored.
                content = form.text(content, ReadOptions()) if form.is_chunk else content
            yield from iter(partial(content.read, READ_BYTES), b"")
