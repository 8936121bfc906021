"""Keeps relative paths pointing at the same files after a program changes its working directory.

The files keep their relative names, because names appear in rows, in cache keys and in the journal
of a run, whose working directory differs after each restart.
"""

import glob
import os
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from peerdisco.client.cluster import Cluster
from peerdisco.client.jobs.inputs import Input, NamedPath, TableFile
from peerdisco.client.tagging.tagnames import TAG_NAME
from peerdisco.dataset.sources.files import pin_files
from peerdisco.spec.writing.table_folders import name_in_table
from peerdisco_common.local_paths import with_slashes
from peerdisco_common.urls import TAG, has_scheme


@dataclass(frozen=True)
class Anchor:
    """The working directory in which `read` was called, or "" if no input depends on it."""

    folder: str = ""

    @classmethod
    def for_inputs(cls, inputs: Sequence[Input]) -> Anchor:
        with suppress(FileNotFoundError):  # The working directory was deleted.
            return cls(os.getcwd() if any(map(_is_relative, inputs)) else "")
        return cls()

    @property
    def has_moved(self) -> bool:
        """Whether the program has left the folder."""
        with suppress(FileNotFoundError):
            return bool(self.folder) and os.getcwd() != self.folder
        return True

    def resolve(self, inputs: Sequence[Input]) -> Sequence[Input]:
        """Return inputs that mean now what the given inputs meant in the folder."""
        return list(map(self._make_absolute, inputs)) if self.has_moved else inputs

    def restore_names(
        self, cluster: Cluster, inputs: Sequence[Input], files: Sequence[Input]
    ) -> Sequence[Input]:
        """Restore the relative names of the `files` that were found with `resolve(inputs)`."""
        if not (self.has_moved and any(map(_is_relative, inputs))):
            return files
        absolute = [entry for entry in inputs if _is_path(entry) and not _is_relative(entry)]
        unchanged = set(map(str, pin_files(cluster, absolute)))
        return [file if str(file) in unchanged else self._restore_name(file) for file in files]

    def _make_absolute(self, entry: Input) -> Input:
        if not isinstance(entry, str | Path) or not _is_relative(entry):
            return entry
        path = Path(self.folder, entry)
        if isinstance(entry, Path):
            return path
        if path.exists():
            return type(entry)(with_slashes(path))
        if TAG_NAME.fullmatch(entry):
            return TAG + entry
        return type(entry)(with_slashes(os.path.join(glob.escape(self.folder), entry)))

    def _restore_name(self, file: Input) -> Input:
        if not isinstance(file, Path | TableFile) or not Path(file).is_relative_to(self.folder):
            return file
        name = with_slashes(Path(file).relative_to(self.folder))
        named = NamedPath(file)
        named.input_name = name_in_table(name) if isinstance(file, TableFile) else name
        return named


def _is_path(entry: Input) -> bool:
    return isinstance(entry, Path) or (isinstance(entry, str) and not has_scheme(entry))


def _is_relative(entry: Input) -> bool:
    return _is_path(entry) and not os.path.isabs(str(entry))
