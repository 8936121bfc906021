"""Describes the undecided columns of a source. `plan/checks/doubts.py` refuses queries on them."""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from peerdisco.dataset.tables.schemas import lowercase_names
from peerdisco_common.grouping import group_pairs

AS_TEXT = "varchar"
"""The name of the string type that both `read` and SQL accept."""


@dataclass(frozen=True)
class Doubt:
    """The reason why a column is undecided, and the options of `read` that decide it.

    Attributes:
        reason: The rest of a sentence that begins with the column's name.
        kind: The most likely entry for `schema=`, if the column needs one.
        markers: The values that `null_values=` would have to list.
        other_names: The lowercase names that the column may have in other files. Their `coalesce`
            loses no rows.
        may_be_copied: Whether a result may contain the column beside its other name.
    """

    name: str
    reason: str
    kind: str = ""
    markers: tuple[str, ...] = ()
    other_names: frozenset[str] = frozenset()
    may_be_copied: bool = False


type Doubts = Mapping[str, Doubt]
"""The doubt about each undecided column, by the column's lowercase name."""


def describe_doubts(doubts: Iterable[Doubt]) -> str:
    """Return the error message for a query that needs undecided columns."""
    doubts = list(dict.fromkeys(doubts))
    lines = [f"- {doubt.name!r} {doubt.reason}." for doubt in doubts]
    markers = list(dict.fromkeys(marker for doubt in doubts for marker in doubt.markers))
    schema = {doubt.name: doubt.kind for doubt in doubts if doubt.kind}
    as_text = schema | {
        doubt.name: AS_TEXT
        for doubt in doubts
        if doubt.markers or (doubt.kind and not doubt.other_names)
    }
    options = [f"null_values={markers}"] if markers else []
    options += [f"schema={schema}"] if schema else []
    if options:
        start = "If those values mean null in every column, read" if markers else "Read"
        lines.append(f"{start} the files with {', '.join(options)}.")
    if as_text != schema:
        lines.append(f"To keep the text, use schema={as_text} instead.")
    return "\n".join(["the query needs columns that are undecided:", *lines])


def doubt_renamed_columns(
    files: Iterable[tuple[str, Iterable[str]]],
    declared: Iterable[str],
    kinds: Mapping[str, tuple[str, str]] | None = None,
) -> dict[str, Doubt]:
    """Return a doubt about each column that a file lacks while it has another in its place.

    `files` contains the name and the columns of each file. An added column is no doubt. For files
    without types, `kinds` maps each lowercase name to the column's kind and its type in `schema=`.
    Only a column of the same kind can then take the place of another.
    """
    layouts: dict[tuple[str, ...], str] = {}
    for file, names in files:
        layouts.setdefault(tuple(names), file)
    files_of: dict[str, set[str]] = defaultdict(set)
    spellings: dict[str, str] = {}
    for names, file in layouts.items() if len(layouts) > 1 else ():
        for name in names:
            files_of[spellings.setdefault(name.lower(), name)].add(file)
    groups = group_pairs(
        ((frozenset(present), kinds[name.lower()][0] if kinds else ""), name)
        for name, present in files_of.items()
    )
    settled = lowercase_names(declared)
    doubts = {}
    for (ours, kind), names in groups.items():
        rivals = [key for key in groups if key[1] == kind and ours - key[0] and key[0] - ours]
        other_names = lowercase_names(name for key in rivals for name in groups[key])
        for name in (name for name in names if rivals and name.lower() not in settled):
            theirs = rivals[0][0]
            reason = (
                f"is missing from {min(theirs - ours)}, which has {groups[rivals[0]][0]!r} "
                f"instead, unlike {min(ours - theirs)}. If the column was renamed, use coalesce() "
                "of both names. If it is null in such files, name its type in schema="
            )
            entry = kinds[name.lower()][1] if kinds else ""
            doubts[name.lower()] = Doubt(name, reason, entry, (), other_names, not kinds)
    return doubts
