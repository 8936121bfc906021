"""Determines which files a write adds to and removes from a table.

This concerns outputs that are partitioned, or that keep the part files of earlier jobs. Pure: it
does no I/O and reads no clock.

The path of each part says all that a commit must know of it, so a tag needs nothing but its list:

    day=2026-01-01/part-00001-MARK-WRITE-KIND.parquet

MARK stands for the job, WRITE for the job and those that resume it, and KIND for the columns and
the partitioning. Number 0 is a part without rows, which keeps the table's columns while no other
part has them all. The parts of a plain `output` have only a mark, which is also their kind.

A write that has read its target brings a *snapshot*, and removes only parts that are listed there.
If a rewrite has listed A and B and finds A, B and C, then C stays. If it finds only B, another
write has replaced A, and the rewrite is refused, since it would bring back the old rows of A.

See also `coordination/leader/output_tag.py` for tags, and `stores/ledger.py` for folders.
"""

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from hashlib import blake2b
from typing import NamedTuple
from urllib.parse import unquote

from peerdisco.messages import TableChange, TableSnapshot
from peerdisco.spec.wire_versions import Feature, supports
from peerdisco.spec.writing.table_folders import NULL, is_partition, name_in_table
from peerdisco.spec.writing.written_output import DIGITS_MIN, FORMATS, is_part, mark_of

REPLACE, REPLACE_PARTITIONS, APPEND = MODES = "replace", "replace_partitions", "append"
UPSERT, REPLACE_WHERE = MERGES = "upsert", "replace_where"
"""The writes that replace single rows; the client finds the parts that contain them."""
REWRITE = "rewrite"
"""The kind of a `REPLACE` that has read its table. The kind of any other write is its mode."""
CONFLICT = "conflict with another write"
"""Clients recognize the error of a conflict by these words."""
REPLACING = "0000"
"""Begins the id of a write that replaces some rows, or that replaces a table which it has read."""
REPLACING_ALL = "0001"
"""Begins the id of a write that replaces a table without reading it."""
FOLDERS_MAX = 10_000
"""The most partitions of one write. Each is a file to move, or an output in the job's log."""
TOO_MANY_FOLDERS = (
    f"one write can create at most {FOLDERS_MAX:,} partitions, and this one has more: partition "
    "by columns with fewer values, such as a month in place of a day"
)

_TRAILING_ZEROS = re.compile(r"(\.\d*[1-9])0+(?=Z?$)|\.0+(?=Z?$)")


class Misfit(ValueError):
    """A concurrent write has changed the table, so this write would lose or mix up rows."""

    def __init__(self, difference: str) -> None:
        super().__init__(
            f"{CONFLICT}: the table has changed since the write began or read it, and "
            f"{difference}. Nothing was written. Read the table again, and repeat the write"
        )


class PartName(NamedTuple):
    """The fields encoded in the path of a table's part file. `folder` is empty or ends with `/`."""

    folder: str
    number: int
    mark: str
    write: str
    kind: str

    @property
    def keeps_columns(self) -> bool:
        """Whether this is an empty file that only preserves the table's columns."""
        return bool(self.write) and not self.number


def parse_part_path(path: str) -> PartName | None:
    """Parse the path of a part file in a table or a tag. Return None if it is not a part."""
    *folders, name = path.removeprefix("./").split("/")
    if not is_part(name) or not all(map(is_partition, folders)):
        return None
    _, number, mark, *suffixes = name.partition(".")[0].split("-")
    if folders and not suffixes:  # the output of another job, which lies within the folder
        return None
    write, kind = suffixes or ("", mark)
    return PartName("".join(f"{folder}/" for folder in folders), int(number), mark, write, kind)


def kind_of(columns: bytes) -> str:
    """Return a short hash of a table's encoded columns, for use in the names of its part files."""
    return blake2b(columns, digest_size=4).hexdigest()


def kind_of_write(change: TableChange | None) -> str:
    """Return a write's mode, or `REWRITE`.

    A replacement asks for `SAFE_WRITES` exactly if it has read its table.
    """
    if change is None:
        return REPLACE
    has_read = change.snapshot is not None or supports(change.wire, Feature.SAFE_WRITES)
    return REWRITE if change.mode == REPLACE and has_read else change.mode


def trim_fraction(timestamp: str) -> str:
    """Remove the trailing zeros from the fractional seconds of a timestamp."""
    return _TRAILING_ZEROS.sub(r"\1", timestamp)


def in_partitions(folders: Iterable[str], partitions: Collection[str]) -> set[str]:
    """Return those of `folders` that belong to one of the given table partitions.

    Folder names may be in the current format, or in the format of release 0.5.0.

    A partition may name only some of the columns, as `day=1/` does for `shop=a/day=1/`.
    """
    folders = list(folders)
    # Only a timestamp is written with an unescaped space. In a string, trailing zeros count.
    pairs = (pair for folder in (*folders, *partitions) for pair in _split(folder))
    timestamps = {column for column, value in pairs if " " in value}
    columns = {column for folder in partitions for column, _ in _split(folder)}

    def values(folder: str) -> frozenset[tuple[str, str | None]]:
        return frozenset(
            (column, _decode(trim_fraction(value) if column in timestamps else value))
            for column, value in _split(folder)
            if column in columns
        )

    wanted = set(map(values, partitions))
    return {folder for folder in folders if values(folder) in wanted}


def _split(folder: str) -> list[tuple[str, str]]:
    return [name.partition("=")[::2] for name in folder.split("/") if name]


def _decode(value: str) -> str | None:
    return None if value == NULL else unquote(value)


class Write(NamedTuple):
    """One job's change of a table."""

    job: str
    change: TableChange

    @property
    def mark(self) -> str:
        return mark_of(self.job)

    @property
    def first_job(self) -> str:
        return (*self.change.earlier, self.job)[0]

    @property
    def id(self) -> str:
        """The ID of this write, which stays the same in the jobs that resume it.

        It is longer than a job's mark, because a collision would cause an append to be skipped.
        """
        digits = blake2b(self.first_job.encode(), digest_size=8).hexdigest()
        if kind_of_write(self.change) == REPLACE:
            return REPLACING_ALL + digits[len(REPLACING_ALL) :]
        if self.change.mode == APPEND or not supports(self.change.wire, Feature.SAFE_WRITES):
            return digits
        return REPLACING + digits[len(REPLACING) :]

    @property
    def applies_once(self) -> bool:
        """Whether this write must be applied at most once, even if its job is resumed.

        This is False for a plain replacement, which is safe to repeat.
        """
        return self.change.mode == APPEND or self.change.snapshot is not None

    @property
    def replaces_all(self) -> bool:
        """Whether the write removes everything that the table contains at commit time."""
        return self.change.mode == REPLACE and self.change.snapshot is None

    def is_done_by(self, mark: str, write: str) -> bool:
        """Return True if an earlier commit has already applied this write.

        The commit is identified by `mark`, the hash of its job's name, and by its write ID.
        """
        return write == self.id and (mark == self.mark or self.applies_once)

    def paths(self, form: str, kind: str, folders: Sequence[str], *, has_rows: bool) -> list[str]:
        """Return the paths of this write's part files, given the folder of each part."""
        digits = max(DIGITS_MIN, len(str(len(folders))))
        end = f"{self.mark}-{self.id}-{kind}.{FORMATS[form]}"
        numbered = enumerate(folders, int(has_rows))
        return [f"{folder}part-{number:0{digits}}-{end}" for number, folder in numbered]

    def replaced(self, folders: Iterable[str], own: Collection[str]) -> set[str]:
        """Return the folders in which this write may replace rows.

        `own` lists the folders it writes.
        """
        mode = self.change.mode
        snapshot = self.change.snapshot
        if mode in MERGES and snapshot is not None:
            return in_partitions(folders, ["/".join(snapshot.within)])
        if mode == REPLACE_PARTITIONS:
            return in_partitions(folders, own)
        return set(folders if mode == REPLACE else ())

    def applied(self, present: Sequence[str], new: Sequence[str]) -> tuple[set[str], list[str]]:
        """Return the existing paths to remove and the new paths to add.

        Raises Misfit on a conflict.
        """
        if self.replaces_all:
            return set(present), list(new)
        own = list(_parts(new).values())
        parts = _parts(present)
        own_folders = {part.folder for part in own if not part.keeps_columns}
        removed = self._affected(parts, own_folders)
        if self.change.snapshot is not None:
            removed = self._limit_to_snapshot(removed, self.change.snapshot, own_folders)
        without_rows = {path for path, part in parts.items() if part.keeps_columns}
        if self.change.mode == REPLACE and self.change.snapshot is not None:
            # An unlisted part without rows may contain a column that another write has added.
            seen = without_rows.intersection(self.change.snapshot.listed)
            self._check_fit(parts, removed | seen, own[0].kind)
            removed |= without_rows
        else:
            self._check_fit(parts, (), own[0].kind)
        kinds_left = {part.kind for path, part in parts.items() if path not in removed}
        if own[0].keeps_columns and kinds_left & self._kinds_equal_to(own[0].kind):
            return removed, []
        return removed | without_rows, list(new)

    def _affected(self, parts: Mapping[str, PartName], own_folders: Collection[str]) -> set[str]:
        folders = self.replaced({part.folder for part in parts.values()}, own_folders)
        return {
            path
            for path, part in parts.items()
            if part.folder in folders and not part.keeps_columns
        }

    def _limit_to_snapshot(
        self, affected: set[str], snapshot: TableSnapshot, own_folders: Collection[str]
    ) -> set[str]:
        """Return the files to remove, for a write that is based on a snapshot of the table.

        Raises Misfit if the table has changed in a conflicting way since the snapshot.
        """
        listed = self._affected(_parts(snapshot.listed), own_folders)
        if gone := listed - affected:
            raise Misfit(f"{min(gone)} was removed")
        if unsure := listed.intersection(snapshot.partly_listed):
            raise Misfit(
                "the query read the table several times, and only some of the query's reads "
                f"included {min(unsure)}"
            )
        if self.change.mode not in MERGES:
            _check_new_partitions(affected - listed, listed, own_folders)
            return listed
        if added := affected - listed:
            raise Misfit(
                f"another write added {min(added)}, which might contain rows that this write must "
                "replace"
            )
        return set(snapshot.rewritten)

    def _check_fit(
        self, parts: Mapping[str, PartName], ignored: Collection[str], kind: str
    ) -> None:
        """Check that the table's existing files are compatible with the new files.

        `kind` is the hash of the new files' columns and partitioning. Raises Misfit for an
        incompatible file.
        """
        kinds = self._kinds_equal_to(kind)
        if self.change.checked is not None and not self.change.depends_on_values:
            kinds.update(self.change.fitting)  # the new schema extends theirs
        marks = set(self.change.checked or ())
        for path, part in parts.items():
            if not (path in ignored or part.kind in kinds or part.mark in marks):
                raise Misfit(
                    f"another write added {path}, which may have other columns or partitions"
                )

    def _kinds_equal_to(self, kind: str) -> set[str]:
        # The kind differs if the schema has evolved, or if a resumed job has written the parts.
        return {kind, *self.change.fitting} if kind == self.change.kind else {kind}

    def in_tag(self, present: Sequence[str], new: Sequence[str]) -> tuple[set[str], list[str]]:
        """Return the names to remove from and add to a tag.

        Both are empty if the write is already applied.
        """
        if any(
            part and self.is_done_by(part.mark, part.write)
            for part in map(parse_part_path, present)
        ):
            return set(), []
        removed, added = self.applied(present, new)
        return removed, list(map(name_in_table, added))


def _check_new_partitions(added: set[str], listed: set[str], own_folders: Collection[str]) -> None:
    """Check that no concurrent write has replaced a partition that this rewrite creates.

    Raises Misfit if one has.

    No listed part is gone in that case, yet the rows of both writes would add up.
    """
    listed_folders = {part.folder for part in _parts(listed).values()}
    new_folders = set(own_folders) - in_partitions(own_folders, listed_folders)
    for path, part in _parts(sorted(added)).items():
        if part.write.startswith(REPLACING) and part.folder in new_folders:
            raise Misfit(f"another write's file {path} has replaced the same partition")


def _parts(paths: Iterable[str]) -> dict[str, PartName]:
    parts = {}
    for path in paths:
        if (part := parse_part_path(path)) is None:
            raise Misfit(f"the table contains {path or 'a blob'}, which no job has written")
        parts[path] = part
    return parts
