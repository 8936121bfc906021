"""The JSON messages of the REST API about the records that a job has skipped; see `messages.py`."""

from peerdisco_common.places import file_place
from peerdisco_common.rest.messages import View

TOO_MANY = "too many bad records"
"""The beginning of the error of a job that has exceeded its `max_bad_records`."""
NO_SUCCESS = f"{TOO_MANY}: no call of the step"
"""The beginning of that error if a step has only skipped rows, which no limit allows."""


class BadRecordView(View, frozen=True, kw_only=True):
    """A record that a job with `max_bad_records` has skipped.

    Attributes:
        file: The name of the input that contains the record. It is empty if the record came from an
            earlier stage.
        line: The record's line number in the file, starting at 1, or 0 if unknown.
        row: The record's row or entry number, starting at 1, for inputs without lines. It is 0 if
            unknown.
        count: The number of skipped rows, if a function raised an exception for a whole batch.
        text: The beginning of the record's line, or of the `repr` of the function's input.
        error: The error message, as one line.
        code: The line of your code that raised the error, such as `load.py:7: n = int(text)`. It is
            empty if a reader has rejected the record.
    """

    file: str
    line: int
    row: int
    count: int
    text: str
    error: str
    stage: str
    task: int
    code: str = ""

    @property
    def place(self) -> str:
        """The record's position, such as `line 3,900 of a.csv`."""
        in_file = file_place(self.file, self.line, self.row, self.count)
        return in_file or f"{self.stage} task {self.task}"


class BadRecordList(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/jobs/{name}/bad-records`.

    Attributes:
        records: The first bad records of the finished tasks, ordered by stage and input.
        total: The number of all bad records, counting every row of a failed batch.
    """

    records: tuple[BadRecordView, ...] = ()
    total: int = 0
