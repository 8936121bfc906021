"""Doubts about single columns of a source. `plan/doubts.py` refuses the affected queries."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from peerdisco.dataset.tables.schemas import lowercase_names


@dataclass(frozen=True)
class Doubt:
    """A reason why a column may not mean what it seems to.

    Attributes:
        problem: What is in doubt, and which option of `read` settles it.
        is_about_order: Whether the values are right, and only their order as text is in doubt.
        other_names: The lowercase names that the column may have in other files. A step that uses
            one of them too loses no rows.
    """

    problem: str
    is_about_order: bool = False
    other_names: frozenset[str] = frozenset()

    def after(self, earlier: Doubt | None) -> Doubt:
        """Combine two doubts about one column to a doubt that stops the queries of both."""
        return Doubt(f"{self.problem}. Also, {earlier.problem}") if earlier else self


Doubts = Mapping[str, Doubt]
"""The doubt about each column, by the column's lowercase name."""


def describe_text_order(problem: str) -> str:
    """Return the message for a query that depends on the doubtful order of a column."""
    return f"the values would be ordered as text, in which '9' follows '10': {problem}"


def doubt_renamed_columns(
    files: Iterable[tuple[str, Iterable[str]]], declared: Iterable[str]
) -> dict[str, Doubt]:
    """Return a doubt about each column that a file lacks while it has another in its place.

    `files` contains the name and the columns of each file. An added column is no doubt.
    """
    layouts: dict[tuple[str, ...], str] = {}
    for file, names in files:
        layouts.setdefault(tuple(names), file)
    files_of: dict[str, set[str]] = defaultdict(set)
    spellings: dict[str, str] = {}
    for names, file in layouts.items() if len(layouts) > 1 else ():
        for name in names:
            files_of[spellings.setdefault(name.lower(), name)].add(file)
    groups: dict[frozenset[str], list[str]] = defaultdict(list)
    for name, present in files_of.items():
        groups[frozenset(present)].append(name)
    settled = lowercase_names(declared)
    doubts = {}
    for ours, names in groups.items():
        rivals = [theirs for theirs in groups if ours - theirs and theirs - ours]
        other_names = lowercase_names(name for theirs in rivals for name in groups[theirs])
        for name in (name for name in names if rivals and name.lower() not in settled):
            problem = (
                f"{min(rivals[0] - ours)} has no column {name!r}, but has "
                f"{groups[rivals[0]][0]!r}, which {min(ours - rivals[0])} lacks. If the column was "
                "renamed, use coalesce() of both names. If it is null in such files, name its type "
                "in schema="
            )
            doubts[name.lower()] = Doubt(problem, other_names=other_names)
    return doubts
