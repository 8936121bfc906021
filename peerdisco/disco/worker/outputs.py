"""Task outputs, for Disco workers that write their records directly."""

from typing import Any

from peerdisco.disco.error import DiscoError


class BaseOutput:
    """An output of a task, wrapping any object with `add(key, value)`."""

    def __init__(self, output: Any) -> None:
        self.add = output.add


class Output(BaseOutput):
    """A task's output with Disco's `file` and `append`."""

    def __init__(self, output: Any, open: Any = None) -> None:  # noqa: A002 - Disco's name
        if open is not None:
            raise DiscoError(
                "an Output cannot be opened with a custom function: give the job a "
                "map_output_stream or reduce_output_stream"
            )
        super().__init__(output)

    @property
    def file(self) -> Output:
        """The output itself, since Disco's programs write to `output.file`."""
        return self

    def append(self, record: Any) -> None:
        """Write a record. A record that is not a pair becomes a key without a value."""
        self.add(*(record if isinstance(record, tuple) and len(record) == 2 else (record, None)))
