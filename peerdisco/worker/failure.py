"""Converts an exception in a task to a `TaskError`.

The result contains the kind of the error, its traceback, and the record that caused it.
"""

import errno
import io
import linecache
import os
import pickle
import socket
import struct
import sys
import sysconfig
import traceback
import zlib
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import cloudpickle

import peerdisco_common
from peerdisco.dataflow.errors import BadRecord, BadRow, CorruptRecords, UnreadableKind
from peerdisco.dataflow.values.trust import loads_untrusted
from peerdisco.errors import DataError, TimedOut
from peerdisco.jobpack import BadPack, PythonMismatch
from peerdisco.program.files import sources_shown
from peerdisco.program.hints import signature
from peerdisco.spec.bad_records import TooManyBadRecords
from peerdisco.spec.limits import OverLimit
from peerdisco.spec.messages.task_messages import ErrorKind, TaskError
from peerdisco.spec.reports.library_notes import import_note
from peerdisco.spec.resources import get_asked_memory
from peerdisco.worker.failed_record import describe_record
from peerdisco.worker.inputs.ranged_file import InputError
from peerdisco.worker.loading import BadFunctions, Functions, MissingHere, WorkerFailed
from peerdisco.worker.messages import RunTask, escape_surrogates
from peerdisco.worker.stored_errors import content_of, mask_credentials, without_credentials

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer as Buffer

MESSAGE_CHARACTERS_MAX = 500
TRACEBACK_CHARACTERS_MAX = 20_000
EXCEPTION_BYTES_MAX = 16 << 10
"""A larger exception is reported as text only."""

PERMANENT_OS_ERRORS = (FileNotFoundError, PermissionError, io.UnsupportedOperation)
"""System errors that a retry does not change."""
BAD_CONTENT = ("BadGzipFile", "UnidentifiedImageError")
"""The names of OSErrors, of gzip and Pillow, that are about a record and not about the system."""
DECODING_ERRORS = (
    OSError,
    SyntaxError,
    ValueError,
    RuntimeError,
    TypeError,
    EOFError,
    LookupError,
    ArithmeticError,
    struct.error,
    zlib.error,
)
"""The types of the errors that Pillow's decoders raise."""
OUTAGES = (ConnectionError, TimeoutError, socket.gaierror, MemoryError, InputError)
"""No record is to blame for these, even if a library has wrapped them in an error of its own."""
CAUSES_MAX = 20
RETRIED = "The task is not repeated after this error, since that would make its calls again."
RETRY_PAUSES_S = (0.0, 0.1, 0.5, 2.0, 5.0)
"""The pauses before the retries of a call; the last one repeats."""
SIGNATURES = {
    "map": "Unlike in Hadoop and mrjob, a map takes (line, params): the input comes first, and has "
    "no key",
    "reduce": "Unlike in Hadoop and mrjob, a reduce takes (records, params), with the records of "
    "many keys. Write `for key, values in kvgroup(sorted(records))`, with peerdisco.util.kvgroup",
}
_PUBLIC_ERRORS = ("peerdisco.errors", "peerdisco.client.errors", "peerdisco.disco.error")
_IS_BAD_RECORD = "_peerdisco_is_bad_record"
_IS_BROKEN = "_peerdisco_is_broken"
_SHORTAGE = "_peerdisco_shortage"
_STEPS = "_peerdisco_steps"
_FRAMES = "_peerdisco_frames"
_OF_THE_TASK = frozenset({"PerProcess._build", "_check_new", "put", "report_finding"})
"""Our functions whose errors are no fault of a record: a setup, and what tasks keep or report."""

# With a final separator, so that a neighbouring package such as `peerdisco_jobs` does not match.
_OURS = (
    f"{Path(__file__).parents[1]}{os.sep}",
    f"{Path(peerdisco_common.__file__).parent}{os.sep}",
)
_HIDDEN = (*_OURS, f"{Path(cloudpickle.__file__).parent}{os.sep}")
"""Files whose frames are omitted from tracebacks."""
_LIBRARY = sysconfig.get_paths()["stdlib"]
_INSTALLED = sysconfig.get_paths()["purelib"]
"""The folder of installed packages; without a virtual environment it may be within `_LIBRARY`."""


def explain(
    error: BaseException,
    *,
    url: str,
    record: int,
    place: str,
    functions: Functions | None = None,
    sources: Iterable[bytes] = (),
) -> TaskError:
    """Convert the exception that ended a task to a `TaskError`.

    `url` and `record` are the task's position in its input. `place` names the worker, in the last
    line of the traceback. `functions` are those of the job, if they could be loaded, and
    `sources` are the source lines of further functions.
    """
    steps = vars(error).pop(_STEPS, ())
    shortage = vars(error).pop(_SHORTAGE, "")
    frames = escape_surrogates(mask_credentials(vars(error).pop(_FRAMES, "")))
    is_broken = vars(error).pop(_IS_BROKEN, False)
    vars(error).pop(_IS_BAD_RECORD, None)
    kind = ErrorKind.WORKER_LOST if is_broken else _kind_of(error)
    out_of_memory = isinstance(error, MemoryError)
    message = escape_surrogates(str(error) if _needs_no_type_name(error) else last_line(error))
    if out_of_memory:
        message = f"the task ran out of memory ({message})"
    is_format = isinstance(error, BadRow | UnreadableKind)  # the message names file and line
    has_trace = out_of_memory or is_broken or (kind is ErrorKind.USER and not is_format)
    packed = functions.payload.sources if functions else b""
    trace = (frames or traceback_of(error, (packed, *sources))) if has_trace else ""
    if trace and functions and not out_of_memory:
        trace += _record_line(error, functions)
    if isinstance(error, TooManyBadRecords) and not trace:  # a reader's, so no frame is the user's
        trace = "".join(f"{note}\n" for note in error.__notes__)
    retry_on = functions.options.retry_on if functions else ()
    is_retried = RETRIED in str(vars(error).get("__notes__"))
    is_user_exception = kind is ErrorKind.USER and not _needs_no_type_name(error)
    if trace:
        trace = f"{trace[-TRACEBACK_CHARACTERS_MAX:]}  ({place})\n"
    elif isinstance(error, TypeError) and message.endswith("object is not iterable"):
        message += "; map and reduce must return or yield pairs (key, value)"
        is_user_exception = False  # the program gets this message instead of the exception
    return TaskError(
        kind,
        mask_credentials(message)[:MESSAGE_CHARACTERS_MAX],
        trace,
        url,
        record,
        out_of_memory=out_of_memory,
        reserve_bytes=get_asked_memory(error),
        exception=as_data(error) if is_user_exception else b"",
        is_transient=kind is ErrorKind.USER and is_transient(error, retry_on) and not is_retried,
        is_unloadable=isinstance(error, MissingHere),
        steps=steps,
        advice=_get_last_note(error) if out_of_memory else "",
        shortage=escape_surrogates(mask_credentials(shortage))[:MESSAGE_CHARACTERS_MAX],
    )


def _get_last_note(error: BaseException) -> str:
    notes = vars(error).get("__notes__")
    note = str(notes[-1]) if isinstance(notes, list) and notes else ""
    return escape_surrogates(mask_credentials(note))[:MESSAGE_CHARACTERS_MAX]


def add_note(error: BaseException, note: str) -> None:
    """Add a note to an exception, unless an earlier raise has already added the same note."""
    notes = vars(error).setdefault("__notes__", [])  # its class may be frozen
    if isinstance(notes, list) and note not in notes:
        notes.append(note)


def note_missing_module(error: BaseException, functions: Functions | None, task: RunTask) -> None:
    """Add advice to an exception that a missing library has caused."""
    cause = error if isinstance(error, ModuleNotFoundError) else error.__cause__
    spec = functions.spec if functions else None
    if not isinstance(cause, ModuleNotFoundError) or not cause.name or spec is None:
        return
    is_listed = any(library.module == cause.name for library in spec.libraries)
    if is_listed or "." not in cause.name:  # else the library is there
        note = import_note(cause.name, spec.libraries, task.node, spec.environment, task.installer)
        add_note(error, note)


def note_missing_integer(error: TypeError) -> None:
    """Add advice to the TypeError that `if value > 1` raises for pandas.NA."""
    if last_line(error).endswith("value of NA is ambiguous"):
        add_note(
            error,
            "to_pandas() gives pandas.NA, not NaN, for missing integers: test with "
            "pandas.isna(value) first, or convert the column with astype(float).",
        )


def hint_at_signature(error: Exception, stage: str, function: Any) -> None:
    """Add the right form to an error's message if the function has Hadoop's or mrjob's form.

    Both forms take two arguments, so only the parameters' names and the error reveal them.
    """
    try:
        first, second, *_ = signature(function).parameters
        (message,) = error.args
    except TypeError, ValueError:
        return
    is_builtin = type(error) in (TypeError, AttributeError) and type(message) is str
    if not is_builtin or "param" in second or second in ("p", "_", "out"):
        return
    if first in ("_", "k", "key") or "Params" in message or "'Out'" in message:
        error.args = (f"{message}. {SIGNATURES[stage]}",)


def note_pickled_image(error: AttributeError) -> None:
    """Add advice to the AttributeError that Pillow raises for the frames of a pickled image."""
    if _needs_file_of_pickled_image(error):
        add_note(
            error,
            "This image was pickled on its way here, and Pillow keeps only the current frame, "
            "without the file. Pass the file's bytes, and open the image in this function.",
        )


def traceback_of(error: BaseException, sources: Iterable[bytes]) -> str:
    """Format the end of an exception's traceback, with source lines from `sources`.

    Returns "" if the traceback has no frame in the user's code.
    """
    with sources_shown(*sources):
        trace = mask_credentials(_user_traceback(error), error)
    return escape_surrogates(trace)[-TRACEBACK_CHARACTERS_MAX:]


def find_raising_line(error: BaseException) -> tuple[str, int]:
    """Return the file and line of the user's innermost frame, or ("", 0) if there is none.

    A frame of an installed package is chosen only if no other is the user's.
    """
    walked = traceback.walk_tb(error.__traceback__)
    lines = [(frame.f_code.co_filename, line) for frame, line in walked]
    lines = [line for line in lines if not line[0].startswith((*_HIDDEN, "<frozen"))]
    own = [line for line in lines if not line[0].startswith((_LIBRARY, _INSTALLED))]
    installed = [line for line in lines if line[0].startswith(_INSTALLED)]
    return (own[-1:] or installed[:1] or [("", 0)])[0]


def describe_line(file: str, line: int, sources: Iterable[bytes]) -> str:
    """Return the position and the code of a line, such as `load.py:7: n = int(text)`."""
    with sources_shown(*sources):
        code = mask_credentials(linecache.getline(file, line).strip())
    return ": ".join(filter(None, [f"{os.path.basename(file)}:{line}", code]))


def is_transient(error: BaseException, retry_on: tuple[type[Exception], ...]) -> bool:
    """Return True if retrying may succeed, as after a network error or an error in `retry_on`."""
    is_system_error = isinstance(error, OSError) and not isinstance(error, PERMANENT_OS_ERRORS)
    return (is_system_error and not is_damaged_image(error)) or isinstance(error, retry_on)


def retry_pause_s(retry: int) -> float:
    """Return the delay in seconds before a call's retry. Retries are numbered from 0."""
    return RETRY_PAUSES_S[min(retry, len(RETRY_PAUSES_S) - 1)]


def blame_record(error: Exception, is_bad_record: bool) -> None:
    """Mark an exception as caused, or not caused, by its record.

    `is_fault_of_record` obeys this.
    """
    vars(error)[_IS_BAD_RECORD] = is_bad_record


def blame_process(error: Exception) -> Exception:
    """Mark and return an exception after which the task is retried as after a crash."""
    vars(error)[_IS_BROKEN] = True
    return error


def blame_steps(error: Exception, operators: tuple[int, ...]) -> None:
    """Record which operators of a query have raised an exception, unless that is known."""
    vars(error).setdefault(_STEPS, operators)


def blame_program(error: Exception, frames: str) -> Exception:
    """Mark and return an exception as the failure of a run's program, with its traceback lines."""
    vars(error)[_FRAMES] = frames
    return error


def blame_shortage(error: Exception, reason: str) -> Exception:
    """Mark and return an exception as a lack of resources, which another plan may avoid."""
    vars(error)[_SHORTAGE] = reason
    return error


def is_fault_of_record(error: Exception, retry_on: tuple[type[Exception], ...]) -> bool:
    """Return False for an error that is never skipped. `evidence.py` judges a function's others."""
    codes = (frame.f_code for frame, _ in traceback.walk_tb(error.__traceback__))
    if any(
        member.co_qualname in _OF_THE_TASK and member.co_filename.startswith(_OURS)
        for member in codes
    ):
        return False
    if _IS_BAD_RECORD in vars(error):
        return bool(vars(error).pop(_IS_BAD_RECORD))
    if isinstance(error, BadRow):
        return True
    if type(error).__name__ in BAD_CONTENT or is_damaged_image(error):
        return not isinstance(error, retry_on)
    if _needs_file_of_pickled_image(error):
        return False
    of_job = ImportError | BadFunctions | OverLimit | TooManyBadRecords
    if isinstance(error, of_job | DataError | TimedOut) or _follows_outage(error):
        return False
    if isinstance(error, ExceptionGroup) and not all(
        is_fault_of_record(member, retry_on) for member in error.exceptions
    ):
        return False
    return _kind_of(error) is ErrorKind.USER and not is_transient(error, retry_on)


def is_damaged_image(error: BaseException) -> bool:
    """Return True for an error with which Pillow itself rejects an image, such as a partial one.

    An error of a remote file is raised outside of Pillow, and one of the system has an `errno`.
    Only EINVAL is the image's fault: Pillow has sought to a damaged offset.
    """
    if not isinstance(error, DECODING_ERRORS) or _follows_outage(error):
        return False
    if not _is_raised_by_pillow(error):
        return False
    numbers = {getattr(each, "errno", None) for each in (error, error.__context__)}
    is_of_program = any(words in str(error) for words in ("out of memory", "closed "))
    return numbers <= {None, errno.EINVAL} and not is_of_program


def _needs_file_of_pickled_image(error: BaseException) -> bool:
    """Return True if an image lacks an attribute because pickling has separated it from its file.

    The image itself is good, so it must not be skipped as a bad record.
    """
    image_class = getattr(sys.modules.get("PIL.ImageFile"), "ImageFile", ())
    if not isinstance(error, AttributeError) or not isinstance(error.obj, image_class):
        return False
    is_pickled = "fp" not in vars(error.obj)
    return is_pickled and (error.name in ("n_frames", "is_animated") or _is_raised_by_pillow(error))


def _is_raised_by_pillow(error: BaseException) -> bool:
    frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
    return bool(frames) and str(frames[-1].f_globals.get("__name__")).startswith("PIL.")


def _follows_outage(error: BaseException) -> bool:
    """Return True if an error or one of its causes is an outage, such as a lost connection.

    An explicit `raise ValueError(...) from error` ends the search.
    """
    for _ in range(CAUSES_MAX):
        if isinstance(error, OUTAGES):
            return True
        cause = error.__cause__ or error.__context__
        if cause is None or (type(error) is ValueError and cause is error.__cause__):
            break
        error = cause
    return False


def _kind_of(error: BaseException) -> ErrorKind:
    if isinstance(error, CorruptRecords | InputError):
        return ErrorKind.INPUT
    if isinstance(error, WorkerFailed | MissingHere):
        return ErrorKind.WORKER_LOST
    if isinstance(error, MemoryError | PythonMismatch):
        return ErrorKind.NODE
    if isinstance(error, OSError) and _raised_by_us(error):
        return ErrorKind.NODE
    return ErrorKind.USER


def _needs_no_type_name(error: BaseException) -> bool:
    """Return True for peerdisco's own errors, whose messages are clear without the type's name."""
    ours = (
        CorruptRecords | InputError | UnreadableKind | BadRow | BadRecord | BadFunctions | BadPack
    )
    return isinstance(error, ours | OverLimit | TooManyBadRecords)


def last_line(error: BaseException) -> str:
    """Return an exception's type and the first line of its message, with credentials masked.

    The names of peerdisco's internal exceptions mean nothing to users, and are left out.
    """
    kind = type(error)
    is_plain = kind.__module__ in ("builtins", "__main__", *_PUBLIC_ERRORS)
    name = kind.__qualname__ if is_plain else f"{kind.__module__}.{kind.__qualname__}"
    try:
        lines = str(error).strip().splitlines()
    except Exception:  # the user's own `__str__` may fail
        lines = []
    if not lines:
        return name
    is_internal = kind.__module__.startswith("peerdisco.") and kind.__module__ not in _PUBLIC_ERRORS
    text = mask_credentials(lines[0], error)
    return text if is_internal else f"{name}: {text}"


def _raised_by_us(error: BaseException) -> bool:
    """Return True if the failing call was made by peerdisco, and not by the user's code."""
    for frame in reversed(traceback.extract_tb(error.__traceback__)):
        if frame.filename.startswith(_OURS):
            return True
        is_standard = frame.filename.startswith((_LIBRARY, "<frozen"))
        if not is_standard or frame.filename.startswith(_INSTALLED):
            return False
    return False


def _user_traceback(error: BaseException) -> str:
    summary = traceback.TracebackException.from_exception(error)
    for part in _chain(summary):
        kept = [frame for frame in part.stack if not frame.filename.startswith(_HIDDEN)]
        part.stack = traceback.StackSummary.from_list(kept)
    if not any(part.stack for part in _chain(summary)):
        return ""  # no frame is the user's
    return "".join(summary.format())


def _record_line(error: BaseException, functions: Functions) -> str:
    """Return a traceback line that shows the failed record, or an empty string if it is unknown."""
    calls = []
    trace = error.__traceback__
    while trace is not None:
        if not trace.tb_frame.f_code.co_filename.startswith(_HIDDEN):
            calls.append(trace)
        trace = trace.tb_next
    options = functions.options
    shown = describe_record(
        calls, [input_options.map for input_options in (options, *options.by_input.values())]
    )
    return f"  (record: {escape_surrogates(mask_credentials(shown))})\n" if shown else ""


def _chain(
    summary: traceback.TracebackException | None,
) -> Iterator[traceback.TracebackException]:
    while summary is not None:
        yield summary
        summary = summary.__cause__ or summary.__context__


def as_data(error: BaseException) -> bytes:
    """Pickle an exception as plain data: (module, class name, arguments, attributes).

    Returns empty bytes if that fails.

    The client rebuilds the exception from it without running any code from a node
    (`dataflow/values/exceptions.py`). What cannot be pickled, such as an open connection, is left
    out; the text of the error stays.
    """
    kind = type(error)
    try:
        cleaned = without_credentials(error, as_plain_data=True)
        arguments, attributes = content_of(cleaned)
        if cleaned is not error:  # an API client attaches its own models
            attributes = {name: _loadable_or_none(value) for name, value in attributes.items()}
        text = (mask_credentials(str(error), error),)
    except Exception:
        return b""
    plain = plain_attributes(attributes)
    contents: tuple[tuple[Any, Any], ...] = (
        (arguments, attributes),
        (arguments, plain),
        (text, plain),
        (text, {}),
    )
    for content in contents:
        data = LimitedBuffer(EXCEPTION_BYTES_MAX)
        with suppress(Exception):  # try again with less content
            pickle.Pickler(data, 5).dump((kind.__module__, kind.__qualname__, *content))
            return data.getvalue()
    return b""


def _loadable_or_none(value: Any) -> Any:
    """Return an exception's attribute value if a client can safely unpickle it, or else None.

    A value that the client refuses would make it refuse the whole exception.
    """
    data = LimitedBuffer(EXCEPTION_BYTES_MAX)
    try:
        pickle.Pickler(data, 5).dump(value)
        loads_untrusted(data.getvalue())
    except Exception:
        return None
    return value


def plain_attributes(attributes: dict[str, Any]) -> dict[str, Any]:
    """Return only the attributes of an exception that are numbers or short strings.

    Some exceptions, such as urllib's, need these to format their message.
    """
    return {
        name: value
        for name, value in attributes.items()
        if type(value) in (int, float)
        or (type(value) is str and len(value) <= MESSAGE_CHARACTERS_MAX)
    }


class LimitedBuffer(io.BytesIO):
    """A buffer that raises ValueError as soon as it would exceed a size limit."""

    def __init__(self, bytes_max: int) -> None:
        super().__init__()
        self._bytes_max = bytes_max

    def write(self, data: Buffer, /) -> int:
        if self.tell() + memoryview(data).nbytes > self._bytes_max:
            raise ValueError("too large")
        return super().write(data)
