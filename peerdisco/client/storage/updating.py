"""Updates of tags: skips and reports what a tag already has.

Files are compared by name, chunks and unnamed blobs by content. The client decides this, not the
node that appends: nodes of earlier releases see simplified names, of which many are equal.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Iterator, Sequence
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
        left_out: The files that the tag has already, as people know them.
    """

    def __init__(self, files: DDFS, ref: TagRef, token: str | None) -> None:
        self._files = files
        self._ref = ref
        self._token = token
        self._known = self._read()
        self._guessed: dict[str, str] = {}
        self.left_out: list[str] = []

    @property
    def blobs(self) -> Container[str]:
        """URLs of the blobs that the tag names."""
        return self._known.blobs if self._known is not None else ()

    def lacking(self, sources: Iterable[Source]) -> Iterator[Source]:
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
        lacking = []
        for source in sources:
            former = former_urls(source) if nameless and source.path is not None else ()
            if former and all(url in nameless for url in former):
                self.left_out.append(printable_name(source.blob_name))
            else:
                lacking.append(source)
        return lacking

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
                view = self._files.tag(
                    self._ref.name, new, self._token, if_version=known.version, replicas=replicas
                )
            except Refused as refusal:
                if refusal.status != HTTPStatus.CONFLICT:
                    raise
                self._known = self._read()
                continue
            self._tell(_names(filter(known.has, entries)), _names(new))
            return view, new
        view = self._files.tag(self._ref.name, entries, self._token, update=True, replicas=replicas)
        return view, list(entries)

    def _tell(self, there: Iterable[str], new: Iterable[str]) -> None:
        """Names of files of which the tag had a part, or lacked one."""
        self.left_out += [name for name in there if name not in new]
        for name in [name for name in there if name in new]:
            warn(
                f"{name}: {self._ref.name} already has some of its chunks. If the file "
                "has changed since, some lines are now stored twice: delete the tag and "
                "chunk the file again, or use another tag"
            )

    def _read(self) -> _Known | None:
        """The contents of the tag; None if the token allows only writing."""
        try:
            return _Known(self._files.get(self._ref.name, self._token))
        except NotFound:
            return _Known(TagView(name=self._ref.name, version=0))
        except TokenNeeded:
            return None

    def _has(self, name: str) -> bool:
        if self._known is None or not name:
            return False
        if name in self._known.files:
            return True
        # Earlier releases kept of each name what Disco's names can have. Where that is all but
        # signs, it is the name, as they promised; where letters went, only the content can tell.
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


class _Known:
    """What a tag holds.

    Attributes:
        version: Of the tag; 0 when there is none.
        files: By name.
        former: Blobs by the names that earlier releases made.
        blobs: All of them.
        nameless: Those that are of no file.
    """

    def __init__(self, tag: TagView) -> None:
        self.version = tag.version
        self.files: set[str] = set()
        self.former: dict[str, set[str]] = {}
        self.blobs = {entry[0] for entry in tag.urls}
        self.nameless: set[str] = set()
        for entry in tag.urls:
            file = file_name(entry)
            if file is None:
                self.nameless.add(entry[0])
            elif file.part is not None:
                continue
            elif file.is_exact:
                self.files.add(file.name)
            else:
                self.former.setdefault(file.name, set()).add(entry[0])

    def has(self, entry: Sequence[str]) -> bool:
        """Whether the tag holds this already, now that its content is known."""
        file = file_name(entry)
        if file is None or file.part is not None:
            return entry[0] in self.blobs
        return file.name in self.files or entry[0] in self.former.get(disco_name(file.name), ())


def _names(entries: Iterable[Sequence[str]]) -> dict[str, None]:
    """The files in entries, as people know them."""
    files = map(file_name, entries)
    return dict.fromkeys(printable_name(file.name) for file in files if file is not None)
