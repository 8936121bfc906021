"""Updates of tags: skips and reports what a tag already has.

Files are compared by name, chunks and unnamed blobs by content. The client decides this, not the
node that appends: nodes of earlier releases see simplified names, of which many are equal.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Container, Iterable, Iterator, Sequence
from http import HTTPStatus
from typing import TYPE_CHECKING

from peerdisco.client.errors import BadInput, NotFound, Refused, TokenNeeded
from peerdisco.client.storage.sources import Source
from peerdisco.client.tagging.tagnames import TagRef
from peerdisco.client.warnings import warn
from peerdisco_webui.rest.file_names import disco_name, file_name, printable_name
from peerdisco_webui.rest.messages import TagView

if TYPE_CHECKING:
    from peerdisco.client.ddfs import DDFS

TRIES_MAX = 16
"""Number of lost races with other writers after which the node deduplicates instead."""


class Update:
    """One update of a tag.

    Attributes:
        left_out: Display names of the files that the tag already has.
    """

    def __init__(self, ddfs: DDFS, ref: TagRef, token: str | None) -> None:
        self._ddfs = ddfs
        self._ref = ref
        self._token = token
        self._known = self._read()
        self._guessed: dict[str, str] = {}
        self.left_out: list[str] = []

    @property
    def blobs(self) -> Container[str]:
        """URLs of the blobs in the tag."""
        return self._known.blobs if self._known is not None else ()

    def missing(self, sources: Iterable[Source]) -> Iterator[Source]:
        """The sources that the tag does not have. Raises BadInput for an ambiguous name."""
        for source in sources:
            if self._has(source.blob_name):
                self.left_out.append(printable_name(source.blob_name))
            else:
                yield source

    def unchunked(
        self, sources: Iterable[Source], former_urls: Callable[[Source], Sequence[str]]
    ) -> list[Source]:
        """The sources that are not stored as chunks of an earlier release, without file names.

        Those releases chunked tables, files with a byte order mark and unterminated last lines
        differently.
        """
        nameless = self._known.nameless if self._known is not None else ()
        missing = []
        for source in sources:
            former = former_urls(source) if nameless and source.path is not None else ()
            if former and all(url in nameless for url in former):
                self.left_out.append(printable_name(source.blob_name))
            else:
                missing.append(source)
        return missing

    def append(
        self, entries: Sequence[list[str]], replicas: int | None
    ) -> tuple[TagView, list[list[str]]]:
        """Add missing entries to the front of the tag; returns the tag and these entries."""
        for _ in range(TRIES_MAX):
            known = self._known
            if known is None:
                break
            new = [entry for entry in entries if not known.has(entry)]
            try:
                view = self._ddfs.tag(
                    self._ref.name, new, self._token, if_version=known.version, replicas=replicas
                )
            except Refused as refusal:
                if refusal.status != HTTPStatus.CONFLICT:
                    raise
                self._known = self._read()
                continue
            self._report(_names(filter(known.has, entries)), _names(new), known.chunked)
            return view, new
        view = self._ddfs.tag(self._ref.name, entries, self._token, update=True, replicas=replicas)
        return view, list(entries)

    def _report(
        self, existing: Collection[str], new: Collection[str], chunked: Container[str]
    ) -> None:
        """Record files whose chunks all existed, and warn of those with old and new chunks.

        A file of one chunk that has grown shares no chunk with its earlier version, only the name.
        """
        self.left_out += [name for name in existing if name not in new]
        for name in new:
            if name in existing or name in chunked:
                which = (
                    "some of its chunks" if name in existing else "chunks of a file of this name"
                )
                warn(
                    f"{name}: {self._ref.name} already has {which}. If the file "
                    "has changed since, some lines are now stored twice: delete the tag and "
                    "chunk the file again, or use another tag"
                )

    def _read(self) -> _TagContents | None:
        """The contents of the tag; None if the token allows only writing."""
        try:
            return _TagContents(self._ddfs.get(self._ref.name, self._token))
        except NotFound:
            return _TagContents(TagView(name=self._ref.name, version=0))
        except TokenNeeded:
            return None

    def _has(self, name: str) -> bool:
        if self._known is None or not name:
            return False
        if name in self._known.files:
            return True
        # Earlier releases reduced names to the characters that Disco allows. If only punctuation
        # was lost, the names match, as those releases promised; else only the content can decide.
        former = disco_name(name)
        if former not in self._known.former or not name.isascii():
            return False
        first = self._guessed.setdefault(former, name)
        if first != name:
            raise BadInput(
                f"{self._ref.name} has a file that an earlier release named {former}, "
                f"which may be {first} or {name}: push them without update, or under "
                "other names"
            )
        return True


class _TagContents:
    """The contents of a tag, indexed for comparison.

    Attributes:
        version: 0 if the tag does not exist.
        files: The exact names of pushed files.
        chunked: The display names of chunked files.
        former: URLs of blobs, by the simplified names that earlier releases gave them.
        nameless: URLs of blobs without a file name.
    """

    def __init__(self, tag: TagView) -> None:
        self.version = tag.version
        self.files: set[str] = set()
        self.chunked: set[str] = set()
        self.former: dict[str, set[str]] = {}
        self.blobs = {entry[0] for entry in tag.urls}
        self.nameless: set[str] = set()
        for entry in tag.urls:
            file = file_name(entry)
            if file is None:
                self.nameless.add(entry[0])
            elif file.part is not None:
                self.chunked.add(printable_name(file.name))
            elif file.is_exact:
                self.files.add(file.name)
            else:
                self.former.setdefault(file.name, set()).add(entry[0])

    def has(self, entry: Sequence[str]) -> bool:
        """Whether the tag already has an entry, now that its blob's hash is known."""
        file = file_name(entry)
        if file is None or file.part is not None:
            return entry[0] in self.blobs
        return file.name in self.files or entry[0] in self.former.get(disco_name(file.name), ())


def _names(entries: Iterable[Sequence[str]]) -> dict[str, None]:
    """The display names of the files in entries."""
    files = map(file_name, entries)
    return dict.fromkeys(printable_name(file.name) for file in files if file is not None)
