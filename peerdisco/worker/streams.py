"""Applies a job's custom input and output streams, which convert files to entries and back.

`peerdisco/functions/streams.py` documents their arguments and results.
"""

import io
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, BinaryIO

import msgspec

from peerdisco.dataflow.files import Files
from peerdisco.dataflow.formats import ReadOptions, identify
from peerdisco.dataflow.reader_kinds import ReaderKind, kind_of
from peerdisco.dataflow.record_stream import Batch, Framed
from peerdisco.dataflow.records import read_records
from peerdisco.dataflow.segments import Segment, SegmentWriter
from peerdisco.functions.streams import task_input_stream, task_output_stream
from peerdisco.program.per_process import resolve_per_process
from peerdisco.spec.job_options import BYTES
from peerdisco.util import optional_params
from peerdisco.worker.loading import BadFunctions, WorkerOptions
from peerdisco.worker.messages import InputKind, LocalInput
from peerdisco.worker.returned import check_has_run

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

Reader = Callable[..., Any]
Call = tuple[Reader, tuple[Any, ...]]
"""An input stream, and the arguments that it takes after the file's name."""


def reader_of(
    streams: Sequence[Reader], reader: Reader | None, encoding: str | None = None
) -> Reader | None:
    """Combine a chain of input streams and a reader into a single reader function.

    Returns None if the job has neither custom streams nor a custom reader.
    """
    own = [stream for stream in (*streams, reader) if stream not in (None, task_input_stream)]
    if not own:
        return None
    is_whole = kind_of(own[0]) in (ReaderKind.STORED, ReaderKind.ROW_GROUPS)
    if len(own) == 1 and (own[0] is reader or is_whole):
        return own[0]

    calls: list[Call] = []  # A task's params never change, and a signature costs more than a file.

    def read(file: Any, size: int, url: str, params: Any) -> Iterable[Any]:
        if not calls:
            calls.extend(list(_prepare_calls(own, params)))
        result = _apply_calls(calls, file, size, url)
        raw = encoding == BYTES
        # Disco's streams may return objects that have `read`, but yield entries of their own.
        is_file = (
            isinstance(result, io.BufferedReader | io.BytesIO) if raw else hasattr(result, "read")
        )
        return _entries(result, url, raw=raw) if is_file else result

    return read


def apply_streams(
    streams: Iterable[Reader | None], file: Any, size: int, url: str, params: Any
) -> Any:
    """Apply input streams to a file in turn, and return the last one's entries or file."""
    return _apply_calls(_prepare_calls(streams, params), file, size, url)


def _prepare_calls(streams: Iterable[Reader | None], params: Any) -> Iterator[Call]:
    for stream in map(resolve_per_process, filter(None, streams)):
        yield stream, optional_params(stream, params)


def _apply_calls(calls: Iterable[Call], file: Any, size: int, url: str) -> Any:
    for stream, arguments in calls:
        result = stream(file, size, url, *arguments)
        if isinstance(result, tuple):
            file, size, url = result if len(result) == 3 else (result[0], size, result[1])
        else:
            file = result
    return file


def _entries(file: BinaryIO, url: str, *, raw: bool) -> Iterator[Any]:
    """Iterate over the records or text lines of a file that no input stream has converted."""
    form, file = identify(file)
    return form.records(file, ReadOptions(name=url, trusted=True, raw=raw, terminated=True))


def has_own_format(options: WorkerOptions) -> bool:
    """Return True if any stage of the job has output streams, which may write their own format."""
    stages = (options.stages or {}).values()
    classic = options.map_output_stream or options.reduce_output_stream
    return bool(classic) or any(stage.output_stream for stage in stages)


def with_unknown_format(inputs: Sequence[LocalInput]) -> tuple[LocalInput, ...]:
    """Return the inputs marked so that their format is detected from their first bytes."""
    return tuple(
        msgspec.structs.replace(local, kind=InputKind.LINES)
        if local.kind is InputKind.RECORDS
        else local
        for local in inputs
    )


class OwnSegments(SegmentWriter):
    """Writes a task's output files (segments) in the format of the job's output streams."""

    def __init__(
        self, files: Files, directory: str, streams: Sequence[Callable[..., Any]], params: Any
    ) -> None:
        super().__init__(files, f"{directory}/records")
        self._target = directory
        self._streams = streams
        self._params = params

    def finish(self, batches: Mapping[int, Iterable[Batch | Framed]]) -> list[Segment]:
        """Write the output files, and then convert them with the job's output streams."""
        return [self._convert(segment) for segment in super().finish(batches)]

    def _convert(self, segment: Segment) -> Segment:
        path = f"{self._target}/{segment.label}"
        file = CountedFile(self._files.open_write(path))
        out = self._open_streams(file, segment.label, path)
        with self._files.open_read(segment.path) as records:
            for key, value in read_records(records, trusted=True):
                if (returned := out.add(key, value)) is not None:
                    check_has_run("add of an output stream", returned, "write them to the stream")
        if hasattr(out, "close"):
            check_has_run("close of an output stream", out.close(), "write them to the stream")
        file.close()
        self._files.remove(segment.path)
        return Segment(segment.label, path, file.size, segment.records, opaque=True)

    def _open_streams(self, stream: Any, label: int, url: str) -> Any:
        for function in map(resolve_per_process, self._streams):
            if function is task_output_stream:
                continue
            result = function(stream, label, url, *optional_params(function, self._params))
            stream, url = result if isinstance(result, tuple) else (result, url)
        if not hasattr(stream, "add"):
            raise BadFunctions(
                f"the last output stream must return an object with add(key, value); "
                f"got {stream!r:.100}"
            )
        return stream


class CountedFile(io.RawIOBase):
    """A file being written, whose size is known when it is closed."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self.size = 0

    def writable(self) -> bool:
        return True

    def tell(self) -> int:
        return self.size

    def write(self, data: ReadableBuffer, /) -> int:
        self.size += memoryview(data).nbytes
        self._file.write(data)
        return memoryview(data).nbytes

    def close(self) -> None:
        if not self.closed:
            super().close()
            self._file.close()
