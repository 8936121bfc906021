"""The JSON messages of the REST API about the records that a job has skipped; see `messages.py`."""

from __future__ import annotations

from peerdisco_common.places import file_place
from peerdisco_common.rest.messages import View


class BadRecordView(View, frozen=True, kw_only=True):
    """A record that a job with `max_bad_records` has skipped.

    Attributes:
        file: The name of its input; empty if it came from an earlier stage.
        line: Its line in the file, from 1; 0 if unknown.
        row: Without a line, its number among the rows or entries of the input, from 1; or 0.
        count: The number of rows, if a function has raised for a whole batch.
        text: The beginning of its line, or of the `repr` of what the function got.
        error: One line.
    """

    file: str
    line: int
    row: int
    count: int
    text: str
    error: str
    stage: str
    task: int

    @property
    def place(self) -> str:
        """Where it is, such as `line 3,900 of a.csv`."""
        in_file = file_place(self.file, self.line, self.row, self.count)
        return in_file or f"{self.stage} task {self.task}"


class BadRecordList(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/jobs/{name}/bad-records`.

    Attributes:
        records: The first ones of the finished tasks, in the order of the stages and inputs.
        total: The number of all, in which each row of a batch counts.
    """

    records: tuple[BadRecordView, ...] = ()
    total: int = 0
