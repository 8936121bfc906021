"""Carries the exception of a user's function from a call job to the task that has sent the row.

The task treats the copy as if it had called the function itself. So the copy has the same class,
message, causes and stack frames, from which `worker/failure.py` tells whose fault an error is.
"""

from __future__ import annotations

import pickle
import sys
import traceback
from contextlib import suppress
from types import TracebackType
from typing import NamedTuple

from peerdisco.dataflow.values.exceptions import rebuilt
from peerdisco.program import enums
from peerdisco.worker.failure import CAUSES_MAX, plain_attributes
from peerdisco.worker.stored_errors import content_of, mask_credentials, without_credentials


class PackedError(NamedTuple):
    """One exception of a chain.

    Attributes:
        content: The pickled class, arguments and attributes.
        frames: The file, function and line of each stack frame.
        has_cause: Whether the next exception was named with `from`.
    """

    content: bytes
    frames: list[tuple[str, str, int]]
    has_cause: bool


def pack_error(error: BaseException) -> list[PackedError]:
    """Convert an exception and its causes to data, without credentials."""
    packed: list[PackedError] = []
    current: BaseException | None = error
    while current is not None and len(packed) < CAUSES_MAX:
        frames = [
            (frame.f_code.co_filename, frame.f_code.co_qualname, line)
            for frame, line in traceback.walk_tb(current.__traceback__)
        ]
        packed.append(PackedError(_pickle_content(current), frames, current.__cause__ is not None))
        current = current.__cause__ if current.__suppress_context__ else current.__context__
    return packed


def _pickle_content(error: BaseException) -> bytes:
    arguments, attributes = content_of(without_credentials(error))
    with suppress(Exception):
        content = enums.dumps((type(error), arguments, attributes))
        pickle.loads(content)  # noqa: S301 - it was just pickled
        return content
    # The exception holds something like an open connection.
    text = mask_credentials(str(error), error)
    return enums.dumps((type(error), (text,), plain_attributes(attributes)))


def unpack_error(packed: list[PackedError]) -> BaseException:
    """Return a copy of the exception that `pack_error` has converted."""
    earlier: BaseException | None = None
    for content, frames, has_cause in reversed(packed):
        error = rebuilt(*pickle.loads(content))  # noqa: S301 - of the user's own functions
        # The exception's class may be frozen.
        object.__setattr__(error, "__cause__" if has_cause else "__context__", earlier)
        earlier = BaseException.with_traceback(error, _build_traceback(frames))
    assert earlier is not None
    return earlier


def _build_traceback(frames: list[tuple[str, str, int]]) -> TracebackType | None:
    trace = None
    for file, function, line in reversed(frames):
        # Only running code creates a frame.
        code = compile("frame()", file, "eval")
        code = code.replace(co_name=function.rpartition(".")[2], co_qualname=function)
        frame = eval(code, {"frame": sys._getframe})  # noqa: S307, SLF001 - the text is above
        trace = TracebackType(trace, frame, -1, line)
    return trace
