"""Implements uploads with `update=True`, which skip and report the files that a tag already has.

Files are compared by name, and chunks and unnamed blobs by content. The client makes this decision
instead of the node that appends, because nodes of earlier releases only see simplified names, many
of which are equal.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from http import HTTPStatus

from peerdisco.client.errors import BadInput, NotFound, Refused, TokenNeeded
from peerdisco.client.storage.sources import UploadSource
from peerdisco.client.warnings import warn
from peerdisco_common.rest.file_names import Part, disco_name, file_name, printable_name
from peerdisco_common.rest.messages import TagView

TRIES_MAX = 16
"""After losing this many races with other writers, the client lets the node deduplicate instead."""
UNNAMED = "an input without a name"


class Update:
    """Adds only the missing files and chunks to a tag.

    Attributes:
        left_out: Display names of the files that the tag already has.
    """

    def __init__(self, name: str, get: Callable[[], TagView], tag: Callable[..., TagView]) -> None:
        """Read the tag. `get` and `tag` are `DDFS` methods, bound to this tag and its token."""
        self._name = name
        self._get = get
        self._tag = tag
        self._known = self._read()
        self._guessed: dict[str, str] = {}
        self.left_out: list[str] = []

    @property
    def blobs(self) -> Container[str]:
        return self._known.blobs if self._known is not None else ()

    def missing(self, sources: Iterable[UploadSource]) -> Iterator[UploadSource]:
        """Yield the sources that the tag lacks. Raises BadInput for an ambiguous name."""
        for source in sources:
            if self._has(source.blob_name):
                self.left_out.append(printable_name(source.blob_name))
            else:
                yield source

    def unchunked(
        self, sources: Iterable[UploadSource], former_urls: Callable[[UploadSource], Sequence[str]]
    ) -> list[UploadSource]:
        """Return the sources, except those that an earlier release has already stored.

        Such a release stored them as chunks without file names.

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
        """Add the missing entries to the front of the tag, and return the tag and those entries.

        If the tag's contents are unknown or keep changing, the node skips the existing entries
        instead. All of `entries` are then returned.
        """
        for _ in range(TRIES_MAX):
            known = self._known
            if known is None:
                break
            new, skipped = known.divide(entries)
            try:
                view = self._tag(new, if_version=known.version, replicas=replicas)
            except Refused as refusal:
                if refusal.status != HTTPStatus.CONFLICT:
                    raise
                self._known = self._read()
                continue
            self._report(skipped, new, known)
            return view, new
        view = self._tag(entries, update=True, replicas=replicas)
        return view, list(entries)

    def _report(
        self, skipped: Sequence[list[str]], added: Sequence[list[str]], known: _TagContents
    ) -> None:
        """Record the files that were skipped entirely, and warn if lines may be lost or duplicated.

        If a file of one chunk has grown, it shares only its name with its earlier version.
        """
        tag = self._name
        existing = _names(skipped)
        new = _names(added)
        self.left_out += [name for name in existing if name and name not in new]
        twins = known.twins(skipped)
        for name, twin in twins.items():
            if name in new:
                warn(
                    f"{name or UNNAMED}: {tag} already has some of its chunks, from {twin}, and "
                    "these were skipped. If the files are different, their lines are now missing; "
                    "if it is one file that has changed, other lines may be stored twice. In both "
                    "cases delete the tag, and chunk each file once, without update"
                )
            else:
                warn(
                    f"{name or UNNAMED} was skipped: {tag} already has its text, from {twin}. "
                    "If the files are different, chunk it without update"
                )
        for name in new:
            if name and name not in twins and (name in existing or name in known.chunked):
                which = (
                    "some of its chunks, which were skipped"
                    if name in existing
                    else "chunks of a file of this name"
                )
                warn(
                    f"{name}: {tag} already has {which}. If the file has changed since, some "
                    "lines may now be stored twice: delete the tag and chunk the file again, or "
                    "use another tag"
                )

    def _read(self) -> _TagContents | None:
        """Read the tag's contents; return None if the token allows only writing."""
        try:
            return _TagContents(self._get())
        except NotFound:
            return _TagContents(TagView(name=self._name, version=0))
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
                f"{self._name} has a file that an earlier release named {former}, which may be "
                f"{first} or {name}, so an update cannot match it: push these files without "
                "update, or under other names"
            )
        return True


class _TagContents:
    """The contents of a tag, indexed for comparison.

    Attributes:
        version: 0 if the tag does not exist.
        files: The exact names of pushed files.
        blobs: How often the tag has each URL.
        chunked: The display names of chunked files.
        former: URLs of blobs, by the simplified names that earlier releases gave them.
        nameless: URLs of blobs without a file name.
    """

    def __init__(self, tag: TagView) -> None:
        self.version = tag.version
        self.files: set[str] = set()
        self.chunked: set[str] = set()
        self.former: dict[str, set[str]] = {}
        self.blobs = Counter(entry[0] for entry in tag.urls)
        self._origins: dict[str, set[str]] = {}
        self.nameless: set[str] = set()
        for entry in tag.urls:
            file = file_name(entry)
            if file is None:
                self.nameless.add(entry[0])
            elif file.part is not None:
                self.chunked.add(printable_name(file.name))
                self._origins.setdefault(entry[0], set()).add(printable_name(file.name))
            elif file.is_exact:
                self.files.add(file.name)
            else:
                self.former.setdefault(file.name, set()).add(entry[0])

    def divide(self, entries: Iterable[list[str]]) -> tuple[list[list[str]], list[list[str]]]:
        """Split entries into those that the tag lacks and those that it already contains."""
        new: list[list[str]] = []
        existing: list[list[str]] = []
        parts: defaultdict[tuple[str, str], set[Part]] = defaultdict(set)
        for entry in entries:
            blob = entry[0]
            file = file_name(entry)
            if file is None:
                is_present = blob in self.blobs
            elif file.part is None:
                is_present = file.name in self.files or blob in self.former.get(
                    disco_name(file.name), ()
                )
            else:  # a file may have equal chunks, and more of them than the tag
                parts[file.name, blob].add(file.part)
                is_present = len(parts[file.name, blob]) <= self.blobs[blob]
            (existing if is_present else new).append(entry)
        return new, existing

    def twins(self, entries: Iterable[Sequence[str]]) -> dict[str, str]:
        """Find the files that have a chunk which the tag already stores under another file name.

        The result maps each such file's name to one of the other names.
        """
        origins_by_name = ((_name(entry), self._origins.get(entry[0])) for entry in entries)
        return {
            name: min(origins)
            for name, origins in origins_by_name
            if origins and name not in origins
        }


def _name(entry: Sequence[str]) -> str:
    """Return the display name of the file in a tag entry, or '' if it has no name."""
    file = file_name(entry)
    return "" if file is None else printable_name(file.name)


def _names(entries: Iterable[Sequence[str]]) -> dict[str, None]:
    return dict.fromkeys(map(_name, entries))
