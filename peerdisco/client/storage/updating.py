"""Implements uploads with `update=True`, which neither store a line twice nor remove one.

A file is identified by its name. It is skipped if it is unchanged, and it replaces its earlier
version if it has only grown. Any other change is refused, because the name may now belong to
another file, as after the rotation of a log.
"""

import re
import time
from collections import defaultdict
from collections.abc import Callable, Container, Iterable, Sequence
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import NamedTuple

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput, NotFound, Refused, TokenNeeded
from peerdisco.client.storage.sources import UploadSource
from peerdisco.spec.table_changes import parse_part_path
from peerdisco_common.backoff import Backoff
from peerdisco_common.rest.file_names import (
    StoredFile,
    as_uploaded,
    disco_name,
    printable_name,
    stored_files,
)
from peerdisco_common.rest.messages import TagView
from peerdisco_common.urls import BLOB

TRIES_MAX = 64
"""How many races with other writers of the tag an update may lose."""
PAUSE_FIRST_S = 0.005
PAUSE_MAX_S = 0.5
_SEPARATOR = re.compile(r"[._-]")


class NewFile(NamedTuple):
    """The entries of an uploaded file. `name` is empty for an input such as a pipe."""

    name: str
    entries: list[list[str]]


@dataclass
class _Plan:
    """What an update changes. `replaced` contains the `id` of each entry that it removes."""

    added: list[list[str]] = field(default_factory=list)
    replaced: set[int] = field(default_factory=set)
    left_out: list[str] = field(default_factory=list)


class Update:
    """Adds new files to a tag, and replaces the files that have grown.

    Attributes:
        left_out: Display names of the files that the tag already has.
    """

    def __init__(
        self,
        cluster: Cluster,
        name: str,
        get: Callable[[], TagView],
        tag: Callable[..., TagView],
        put: Callable[..., TagView],
    ) -> None:
        """Read the tag. `get`, `tag` and `put` are `DDFS` methods, bound to the tag and a token."""
        self._cluster = cluster
        self._name = name
        self._get = get
        self._tag = tag
        self._put = put
        self._known = self._read()
        self.left_out: list[str] = []

    @property
    def blobs(self) -> Container[str]:
        """The URLs of the tag's blobs, which need not be uploaded again."""
        return self._known.blobs

    def unchunked(
        self, sources: Iterable[UploadSource], former_urls: Callable[[UploadSource], Sequence[str]]
    ) -> list[UploadSource]:
        """Return the sources, except those that an earlier release has already stored.

        Such a release stored them as chunks without file names, and chunked tables, files with a
        byte order mark and unterminated last lines differently.
        """
        nameless = self._known.nameless
        missing = []
        for source in sources:
            former = former_urls(source) if nameless and source.path is not None else ()
            if former and all(url in nameless for url in former):
                self.left_out.append(printable_name(source.blob_name))
            else:
                missing.append(source)
        return missing

    def apply(
        self, files: Sequence[NewFile], replicas: int | None
    ) -> tuple[TagView, list[list[str]]]:
        """Change the tag in one step, and return the tag and its new entries.

        Raises BadInput, and changes nothing, if a file has changed otherwise than by growing.
        """
        pauses = Backoff(PAUSE_FIRST_S, PAUSE_MAX_S)
        for _ in range(TRIES_MAX):
            plan = self._plan(files)
            is_copy = all(parse_part_path(file.name) for file in files)
            if plan.added and self._known.is_table and not is_copy:
                raise BadInput(
                    f"{self._name} is a table that jobs write, so it may have a file's rows "
                    "without the file. Nothing was changed. Leave out --update (update=True), or "
                    "push to another tag and load that tag with read(..., not_in=TABLE)"
                )
            try:
                view = self._commit(plan, replicas)
            except Refused as refusal:
                if refusal.status != HTTPStatus.CONFLICT:
                    raise
                time.sleep(pauses.next())  # noqa: TID251 - a client, not a node
                self._known = self._read()
                continue
            self.left_out += plan.left_out
            return view, plan.added
        raise Refused(
            HTTPStatus.CONFLICT,
            f"other writers keep changing {self._name}. Nothing was changed: try again",
        )

    def _commit(self, plan: _Plan, replicas: int | None) -> TagView:
        tag = self._known.tag
        if not plan.replaced:
            return self._tag(plan.added, if_version=tag.version, replicas=replicas)
        kept = [entry for entry in tag.urls if id(entry) not in plan.replaced]
        view = self._put([*plan.added, *kept], if_version=tag.version)
        return self._tag([], replicas=replicas) if replicas else view

    def _plan(self, files: Sequence[NewFile]) -> _Plan:
        plan = _Plan()
        # Several files may have one name, so each stored file is matched at most once.
        matched: set[int] = set()
        changed = []
        for file in files:
            urls = [entry[0] for entry in file.entries]
            same = next((old for old in self._known.named(file.name) if _urls(old) == urls), None)
            if same is not None:
                matched.add(id(same))
            unnamed = self._known.nameless if file.name else self._known.blobs
            if same is not None or (urls and all(url in unnamed for url in urls)):
                plan.left_out += [printable_name(file.name)] if file.name else []
            else:
                changed.append(file)
        unrelated = [file for file in changed if not self._match(file, matched, plan)]
        for file in unrelated:
            self._check_is_new(file, matched)
        plan.added = [
            entry for file in changed if id(file) not in matched for entry in file.entries
        ]
        return plan

    def _match(self, file: NewFile, matched: set[int], plan: _Plan) -> bool:
        """Find a stored version of a file with which it begins, and return True if there is one.

        Adds that version to `matched`, and also the file itself if its contents are unchanged.
        """
        from peerdisco.client.storage.growth import Change, compare  # It loads the decompressors.

        versions = [old for old in self._known.named(file.name) if id(old) not in matched]
        if any(map(_is_fragment, versions)):
            return False
        for old in versions:
            change = compare(self._cluster, old.entries, file.entries)
            if change is Change.OTHER:
                continue
            matched.add(id(old))
            if change is Change.NONE:
                matched.add(id(file))
                plan.left_out.append(printable_name(file.name))
            else:
                plan.replaced.update(map(id, old.entries))
            return True
        return False

    def _check_is_new(self, file: NewFile, matched: Container[int]) -> None:
        """Raise BadInput if adding a file could store some of the tag's lines twice."""
        from peerdisco.client.storage.growth import Change, compare

        name = printable_name(file.name)
        for old in self._known.named(file.name):
            # An earlier release reduced all letters beyond ASCII to underscores.
            is_same_name = old.name is not None and (old.name.is_exact or file.name.isascii())
            if is_same_name and id(old) not in matched:
                raise BadInput(
                    f"{self._name} has another {name}, and the new file does not begin with its "
                    "contents. Nothing was changed. To keep both files, store the new file under "
                    "another name, or leave out --update (update=True)"
                )
        self._check_is_not_rotated(file, matched)
        # Without a name, a grown input is recognized only by how it begins.
        starts = () if file.name else self._known.nameless
        earlier = (compare(self._cluster, [[url]], file.entries) for url in starts)
        is_overlapping = any(entry[0] in self._known.nameless for entry in file.entries)
        if is_overlapping or any(change is not Change.OTHER for change in earlier):
            raise BadInput(
                f"{self._name} already has a part of {name or 'the input'}, but not its name, so "
                "an update cannot replace that part. Nothing was changed. Store named files in a "
                "new tag, or leave out --update (update=True) if the data is different"
            )

    def _check_is_not_rotated(self, file: NewFile, matched: Container[int]) -> None:
        """Raise BadInput if a file extends both the name and the contents of a stored file."""
        from peerdisco.client.storage.growth import Change, compare

        stems = (file.name[: separator.start()] for separator in _SEPARATOR.finditer(file.name))
        for old in (old for stem in stems for old in self._known.named(stem)):
            if id(old) in matched:  # That file still exists under its own name.
                continue
            if compare(self._cluster, old.entries, file.entries) is not Change.OTHER:
                raise BadInput(
                    f"{printable_name(file.name)} begins with the contents of {old.name} in "
                    f"{self._name}, as after the rotation of a log. Nothing was changed. Pass the "
                    "file under its earlier name. To keep both, leave out --update (update=True)"
                )

    def _read(self) -> _TagContents:
        try:
            return _TagContents(self._get())
        except NotFound:
            return _TagContents(TagView(name=self._name, version=0))
        except TokenNeeded:
            raise BadInput(
                f"comparing files with {self._name} needs the tag's read token. Provide it in "
                "DDFS_READ_TOKEN, or leave out --update (update=True)"
            ) from None


class _TagContents:
    """The contents of a tag, indexed for comparison.

    Attributes:
        blobs: The first URL of each entry.
        nameless: The URLs of the blobs without a file name.
        is_table: Whether some files are the parts of a table.
    """

    def __init__(self, tag: TagView) -> None:
        self.tag = tag
        self.blobs = {entry[0] for entry in tag.urls}
        self.nameless: dict[str, None] = {}
        self._exact: defaultdict[str, list[StoredFile]] = defaultdict(list)
        self._simplified: defaultdict[str, list[StoredFile]] = defaultdict(list)
        for file in stored_files(map(as_uploaded, tag.urls)):
            if file.name is not None:
                index = self._exact if file.name.is_exact else self._simplified
                index[file.name.name].append(file)
            elif file.entries[0][0].startswith(BLOB):
                self.nameless[file.entries[0][0]] = None
        self.is_table = any(map(parse_part_path, self._exact))

    def named(self, name: str) -> list[StoredFile]:
        """Return the files with a name, including those whose names an earlier release reduced."""
        return [*self._exact.get(name, ()), *self._simplified.get(disco_name(name), ())]


def _urls(file: StoredFile) -> list[str]:
    return [entry[0] for entry in file.entries]


def _is_fragment(file: StoredFile) -> bool:
    """Return True for chunks that lack the start of their file."""
    return file.name is not None and file.name.part is not None and file.name.part.first > 1
