"""Outputs that are partitioned, or that keep parts of earlier jobs: what a write changes. Pure.

The path of each part says all that a commit must know of it, so a tag needs nothing but its list:

    day=2026-01-01/part-00001-MARK-WRITE-KIND.parquet

MARK stands for the job, WRITE for the job and those that resume it, and KIND for the columns and
the partitioning. Number 0 is the part without rows that keeps the columns of an empty table. The
parts of a plain `output` have only a mark, which is also their kind.

Next: `coordination/leader/output_tag.py` for tags, and `stores/ledger.py` for folders.
"""

from __future__ import annotations

from collections.abc import Container, Sequence
from hashlib import blake2b
from typing import NamedTuple

from peerdisco.messages import TableChange
from peerdisco.spec.table_folders import is_partition, name_in_table
from peerdisco.spec.written_output import DIGITS_MIN, FORMATS, is_part, mark_of

REPLACE, REPLACE_PARTITIONS, APPEND = MODES = "replace", "replace_partitions", "append"
FOLDERS_MAX = 10_000
"""The most partitions of one write. Each is a file to move, or an output in the job's log."""
TOO_MANY_FOLDERS = (
    f"one write can make {FOLDERS_MAX:,} partitions, and this one has more: partition by columns "
    "with fewer values, such as a month in place of a day"
)


class Misfit(ValueError):
    """The target has parts beside which the new ones would not be one table."""


class PartName(NamedTuple):
    """What the path of a part says; `folder` is empty or ends with a slash."""

    folder: str
    number: int
    mark: str
    write: str
    kind: str

    @property
    def keeps_columns(self) -> bool:
        """Whether the part has no rows, and is only there because the table has no other."""
        return bool(self.write) and not self.number


def parsed(path: str) -> PartName | None:
    """Read a path within a table, or the name in a tag; None unless it is that of a part."""
    *folders, name = path.removeprefix("./").split("/")
    if not is_part(name) or not all(map(is_partition, folders)):
        return None
    _, number, mark, *more = name.partition(".")[0].split("-")
    if folders and not more:  # the output of another job, which lies within the folder
        return None
    write, kind = more or ("", mark)
    return PartName("".join(f"{one}/" for one in folders), int(number), mark, write, kind)


def kind_of(columns: bytes) -> str:
    """The short hash of what all parts of a table have in common."""
    return blake2b(columns, digest_size=4).hexdigest()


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
        """It is longer than a mark, since an append with a known id is left out."""
        return blake2b(self.first_job.encode(), digest_size=8).hexdigest()

    def is_done_by(self, mark: str, write: str) -> bool:
        """Whether a commit of that job leaves this one nothing to do. Replacing twice is safe."""
        return write == self.id and (mark == self.mark or self.change.mode == APPEND)

    def paths(self, form: str, kind: str, folders: Sequence[str], *, has_rows: bool) -> list[str]:
        """The paths of its parts, given the folder of each."""
        digits = max(DIGITS_MIN, len(str(len(folders))))
        end = f"{self.mark}-{self.id}-{kind}.{FORMATS[form]}"
        numbered = enumerate(folders, int(has_rows))
        return [f"{folder}part-{number:0{digits}}-{end}" for number, folder in numbered]

    def replaces(self, folder: str, new: Container[str]) -> bool:
        """Whether it removes the earlier parts of a folder, given the folders of its own."""
        mode = self.change.mode
        return mode == REPLACE or (mode == REPLACE_PARTITIONS and folder in new)

    def applied(self, present: Sequence[str], new: Sequence[str]) -> tuple[set[str], list[str]]:
        """Which of a table's paths go, and which of the new ones come. Raises Misfit."""
        if self.change.mode == REPLACE:
            return set(present), list(new)
        own = [one for one in map(parsed, new) if one]
        kinds = {own[0].kind}
        if own[0].kind == self.change.kind:  # not so if a resumed job has written the parts
            kinds.update(self.change.fitting)
        parts = {path: parsed(path) for path in present}
        for path, part in parts.items():
            if part is None or part.kind not in kinds:
                raise Misfit(
                    f"it has changed since the write began, and now has {path or 'a blob'}, which "
                    "may have other columns or partitions. Nothing was written: run it again"
                )
        if own[0].keeps_columns:
            return set(), [] if present else list(new)
        folders = {one.folder for one in own}
        return {
            path
            for path, part in parts.items()
            if part and (part.keeps_columns or self.replaces(part.folder, folders))
        }, list(new)

    def in_tag(self, present: Sequence[str], new: Sequence[str]) -> tuple[set[str], list[str]]:
        """Like `applied`, for the names in a tag, and changing nothing if the write is there."""
        if any(one and self.is_done_by(one.mark, one.write) for one in map(parsed, present)):
            return set(), []
        removed, added = self.applied(present, new)
        return removed, list(map(name_in_table, added))
