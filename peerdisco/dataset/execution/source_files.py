"""The files that one task reads from one source."""

from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from peerdisco.spec.input_versions import FileChanged, has_named_version
from peerdisco.worker.inputs.entries import Entries
from peerdisco.worker.inputs.ranged_file import InputError
from peerdisco_common.urls import file_path


class SourceFiles:
    """An iterator that yields the reader's records of each file in turn.

    Attributes:
        entries: All inputs of the task.
        name: The name of the job input, or an empty string if the task reads no source.
        count: The number of files.
    """

    def __init__(self, entries: Entries, name: str) -> None:
        self.entries = entries
        self.name = name
        self.count = entries.names.count(name)
        self._files = entries.by_file(name) if name else iter(())
        self._current: Iterator[Any] = iter(())

    def __iter__(self) -> SourceFiles:
        return self

    def __next__(self) -> Iterator[Any]:
        self._current = next(self._files)
        return self._current

    def drain(self) -> None:
        """Read all remaining records, so that the reader reports any types to widen."""
        deque(self._current, 0)
        for records in self:
            deque(records, 0)


@contextmanager
def checking_versions(entries: Entries) -> Iterator[None]:
    """Raise InputError after the block if a file has changed that was read without checks.

    This is normally checked at the end of each file, which a task with a limit may never reach.
    """
    yield
    for url in sorted(entries.bypassed):
        try:
            with open(file_path(url), "rb") as file:
                if not has_named_version(url, file):
                    raise FileChanged(file.name, "changed")
        except OSError as error:
            raise InputError(str(error)) from None
