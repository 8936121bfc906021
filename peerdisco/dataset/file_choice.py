"""Decides which files a load reads, and whose rows each of them replaces.

Pure: it does no I/O and reads no clock.

A file is known by its name and by its contents. It is *unchanged* if the table has its rows under
its own name. It *repeats* a file of another name if it has the same contents, or if it begins with
the contents of a file that has vanished or changed. Only the user knows whether such a file is a
copy or a new delivery.

Release 0.11.0 recorded no contents, so its rows are compared by their names, sizes and times.
"""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from peerdisco.client.errors import BadInput
from peerdisco.client.table_ids import unify_scheme
from peerdisco.dataset.sources.deliveries import COPY, NAME, NEW, Delivery, Record, split_version
from peerdisco_common.grouping import group_pairs
from peerdisco_common.plural import plural
from peerdisco_common.rest.file_names import without_compression
from peerdisco_common.urls import has_scheme

DELETE_ROWS = f"delete its rows with replace_where on the column {NAME}"
SUFFIX_CHARACTERS = 8


@dataclass(frozen=True)
class Rules:
    """The table, and the options of `read` that say how to treat changed and repeated files."""

    table: str
    replace_changed: bool
    same_contents: str | None


class FileChoice:
    """Compares the files of a source with a table's record.

    Attributes:
        files: The files of the source, by name.
        unchanged: The files whose rows the table has, by the names in those rows.
        unknown: The other files, whose contents `choose` needs.
        copies: The name of the original of each copy that `choose` has left out.
    """

    def __init__(self, files: Mapping[str, Delivery], record: Record, rules: Rules) -> None:
        self._record = record
        self._rules = rules
        self.files = files
        self._names = dict(_match_names(files, record))
        """The name in the table's rows, by the name of the file."""
        self._originals = group_pairs(
            (contents, name)
            for name, versions in record.items()
            for _, contents in map(split_version, versions)
            if contents
        )
        """The names in the table's rows, by their contents."""
        self.unchanged: dict[str, Delivery] = {}
        self.unknown = [file for file in files.values() if not self._note_if_unchanged(file)]
        self.copies: dict[str, str] = {}

    def list_former_contents(self) -> list[str]:
        """Return the contents of the loaded files that may have vanished or changed."""
        return [
            contents
            for contents, names in self._originals.items()
            if not all(name in self.unchanged for name in names)
        ]

    def find_original(self, contents: str) -> str:
        """Return the name of a loaded file with these contents, or "" if there is none."""
        return self._originals.get(contents, [""])[0]

    def list_suspects(self) -> list[Delivery]:
        """Return the unchanged files without recorded contents that a new file may be a copy of."""
        new = {mark for file in self.unknown for mark in (_stem(file.name), _size(file.stamp))}
        return [
            file
            for name, file in self.unchanged.items()
            if _lacks_contents(self._record, name) and new & {_stem(name), _size(file.stamp)}
        ]

    def choose(self, scanned: Sequence[Delivery]) -> list[Delivery]:
        """Return the files to load, given `unknown` and the suspects with their contents.

        Raises BadInput if the rules do not say what to do with a file.
        """
        for file in scanned:
            if self._names.get(file.name) in self.unchanged and not file.error:
                self._originals.setdefault(file.contents, []).append(self._names[file.name])
        files = [
            file
            for file in scanned
            if self._names.get(file.name) not in self.unchanged
            and not self._note_if_unchanged(file)
        ]
        successors = {} if self._rules.same_contents == NEW else self._find_successors(files)
        taken = {file.name: name for name, file in successors.items()}
        files = [file for file in files if file.name not in self.copies]
        chosen = []
        changed = []
        for file in files:
            own = self._names.get(file.name)
            name = taken.get(file.name)
            if own is None or own in successors or file.error:
                chosen.append(self._replacing(file, name))
            elif file.is_empty:
                error = f"it is empty now, so its earlier rows stay. If it is right, {DELETE_ROWS}"
                chosen.append(replace(file, error=error))
            elif name is None:
                changed.append(file)
                chosen.append(self._replacing(file, own))
            elif self._rules.same_contents == COPY:
                # Numbered rotation has reused the name of rows that must stay.
                suffix = f"{file.suffix}#{file.contents[-SUFFIX_CHARACTERS:]}"
                chosen.append(self._replacing(replace(file, suffix=suffix), name))
            else:
                raise self._refuse(file, "has lost its own contents, and now has those of", name)
        self._check_changed(changed)
        return chosen

    def _replacing(self, file: Delivery, name: str | None) -> Delivery:
        return file if name is None else replace(file, replaces={name: self._record[name]})

    def _note_if_unchanged(self, file: Delivery) -> bool:
        name = self._names.get(file.name)
        versions = [split_version(version) for version in self._record.get(name or "", ())]
        if name is None or len(versions) > 1:
            return False
        stamp, contents = versions[0]
        if stamp == file.stamp or (contents and contents == file.contents):
            self.unchanged[name] = file
        return self.unchanged.get(name) is file

    def _find_successors(self, files: Sequence[Delivery]) -> dict[str, Delivery]:
        """Return the files that take the place of other files' rows, by the names in those rows.

        The old rows go in the commit that adds the successor's rows. They would otherwise be
        doubled or lost if only one of a rotated log's two files were skipped as bad.
        """
        is_copy = self._rules.same_contents == COPY
        # These names need new rows. With copies, a file that only repeats another one needs none.
        reused = {
            own
            for file in files
            if (own := self._names.get(file.name)) is not None
            and not (
                is_copy
                and (file.contents in self._originals or self._find_former(file) not in (None, own))
            )
        }
        successors: dict[str, Delivery] = {}
        first_names: dict[str, str] = {}
        files = [file for file in files if not (file.error or file.is_empty)]
        for file in sorted(files, key=lambda file: (-file.size, file.name not in self._names)):
            own = self._names.get(file.name)
            equal = [name for name in self._originals.get(file.contents, ()) if name not in reused]
            first = first_names.setdefault(file.contents, file.name)
            if is_copy and (equal or (own is None and first != file.name)):
                self.copies[file.name] = [*equal, first][0]
            elif equal:
                raise self._refuse(file, "has the same contents as", equal[0])
            elif (name := self._find_former(file)) is None:
                continue
            elif (other := successors.setdefault(name, file)) is not file:
                problem = f"{file.name} and {other.name} both begin with the loaded rows of {name}"
                raise refuse_repeated(problem, may_be_copy=False)
            elif name != own and name in self.files and _stem(name) == _stem(file.name):
                problem = f"{file.name} has the earlier contents of {name}"
                raise refuse_repeated(problem, may_be_copy=False)
            elif name != own and not (is_copy or (self._rules.replace_changed and name in reused)):
                raise self._refuse(file, "begins with the whole contents of", name)
        # Without copies, a file that has grown is an ordinary changed file.
        return {
            name: file
            for name, file in successors.items()
            if is_copy or name != self._names.get(file.name)
        }

    def _find_former(self, file: Delivery) -> str | None:
        """Return the vanished or changed file that a file begins with, preferring its own name."""
        names = [
            name
            for contents in (*file.beginnings, file.contents)
            for name in self._originals.get(contents, ())
            if name not in self.unchanged
        ]
        own = self._names.get(file.name)
        return own if own in names else next(reversed(names), None)

    def _refuse(self, file: Delivery, relation: str, original: str) -> BadInput:
        problem = f"{file.name} {relation} {original}, which {self._rules.table} has loaded"
        return refuse_repeated(problem, may_be_copy=True)

    def _check_changed(self, changed: Sequence[Delivery]) -> None:
        table = self._rules.table
        for file in changed:
            own = self._names[file.name]
            # Release 0.11.0 never named the sheet.
            plain = file.name_without_sheet if _lacks_contents(self._record, own) else file.name
            if _stem(own) not in (_stem(file.name), _stem(plain)):
                raise BadInput(
                    f"{table} has rows of {own}, which may or may not mean {file.name}. If it "
                    f"does, {DELETE_ROWS}. Otherwise, write the whole name of their file or sheet "
                    "into that column"
                )
        if changed and not self._rules.replace_changed:
            raise refuse_changed([file.name for file in changed], f"it was loaded into {table}")

    def check_rows_without_contents(self, exists: Callable[[str], bool]) -> None:
        """Raise BadInput if a new file seems to repeat a file that is no longer in the source."""
        table = self._rules.table
        gone = sorted(self._record.keys() - self._names.values())
        gone = [name for name in gone if _lacks_contents(self._record, name)]
        uploads = {name[: dot.start()]: name for name in gone for dot in re.finditer(r"\.", name)}
        similar: dict[object, str] = {}
        for name in gone if self._rules.same_contents != NEW else ():
            for stamp in self._record[name]:
                similar[_summarize(name, stamp)] = name
                similar |= {} if has_scheme(name) or exists(name) else {stamp: name}
        for file in (file for file in self.unknown if file.name not in self._names):
            if file.name in uploads:
                raise BadInput(
                    f"{table} has rows of {uploads[file.name]}, which seems to have been an "
                    f"earlier form of {file.name}. If so, {DELETE_ROWS}, and read a pattern that "
                    "matches only one form. Otherwise, rename the new file"
                )
            if old := similar.get(file.stamp) or similar.get(_summarize(file.name, file.stamp)):
                raise BadInput(
                    f"{file.name} seems to be {old}, which {table} has loaded without a digest. If "
                    f"it was moved or copied, take it out of the source, or update the column "
                    f"{NAME}. If it is a new delivery, pass same_contents={NEW!r}"
                )


def refuse_changed(names: Sequence[str], since: str) -> BadInput:
    """Return the error for files that have changed, if `replace_changed` is not set."""
    others = f", and so have {plural(len(names) - 1, 'other file')}" if names[1:] else ""
    return BadInput(
        f"{names[0]} has changed since {since}{others}. If the new version is a correction, pass "
        "replace_changed=True, which keeps only its rows. If it has further rows, give it a name "
        "of its own"
    )


def refuse_repeated(problem: str, *, may_be_copy: bool) -> BadInput:
    """Return the error for a file that may be either a copy or a new delivery."""
    remedy = "remove the outdated file"
    if may_be_copy:
        remedy = f"pass same_contents={COPY!r} to read, which keeps each row once"
    return BadInput(
        f"{problem}. Nothing was written. If it is a copy, {remedy}. If it is a new delivery, pass "
        f"same_contents={NEW!r}"
    )


def _match_names(files: Mapping[str, Delivery], record: Record) -> Iterator[tuple[str, str]]:
    """Yield the name of each file that the table has rows of, and the name in those rows."""
    yield from ((name, name) for name in files if name in record)
    unlisted = {_stem(name): name for name in sorted(record.keys() - files.keys())}
    stamps = {split_version(version)[0] for name in unlisted.values() for version in record[name]}
    others = [file for file in files.values() if file.name not in record]
    for file in sorted(others, key=lambda file: file.stamp not in stamps):
        for spelling in (file.name, file.name_without_sheet, file.former_name):
            name = unlisted.get(_stem(spelling))
            is_exact = spelling in (file.name, file.name_without_sheet)
            if name is not None and (is_exact or _lacks_contents(record, name)):
                yield file.name, unlisted.pop(_stem(spelling))
                break


def _stem(name: str) -> str:
    return without_compression(unify_scheme(name))


def _lacks_contents(record: Record, name: str) -> bool:
    return not any(split_version(version)[1] for version in record[name])


def _summarize(name: str, stamp: str) -> tuple[str, str]:
    """Return a file's base name and stored size, which a copy of it usually keeps."""
    return name.rpartition("/")[2], _size(stamp)


def _size(stamp: str) -> str:
    return stamp.partition("-")[0]
