"""Tracks the named inputs of a task, which determine its readers and the names of its tables.

Only the job's own inputs have names. See also `entries.py`, which opens them.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from peerdisco.dataflow.columns import ManyRecords
from peerdisco.worker.messages import LocalInput


class NamedInputs:
    """The named inputs of one task.

    Attributes:
        readers: The reader of each name.
        encodings: The encoding of each name.
        current: The name of the input being read; empty if entries may come from several names.
    """

    def __init__(
        self, readers: Mapping[str, Any], encodings: Mapping[str, str | None] | None = None
    ) -> None:
        self.readers = readers
        self.encodings = encodings or {}
        self.current = ""

    def enter(self, inputs: Sequence[LocalInput]) -> None:
        """Set `current` to the name of the input that is about to be read.

        If `inputs` have several different names, `current` becomes "".
        """
        if self.readers and (names := {local.name for local in inputs if local.name}):
            self.current = names.pop() if len(names) == 1 else ""

    def named(self, records: Sequence[Any]) -> Sequence[Any]:
        """Give the unnamed `Columns` in a chunk of records the name of the current input."""
        if not self.current or not isinstance(records[0], ManyRecords):
            return records
        return [
            record.renamed(record.name or self.current)
            if isinstance(record, ManyRecords)
            else record
            for record in records
        ]
