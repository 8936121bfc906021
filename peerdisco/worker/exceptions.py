"""An exception as data: its class by name, its arguments and its attributes.

`peerdisco/client/jobs/future.py` rebuilds it, without running any code of a node's.
"""

from __future__ import annotations

import pickle
from io import BytesIO
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer as Buffer

BYTES_MAX = 16 << 10
"""A larger one travels as text only, as part of what the job says of its end."""


def as_data(error: BaseException) -> bytes:
    """A pickle of (module, name, arguments, attributes); empty when there can be none.

    What cannot be sent, such as an open connection, is left out; the text of the error stays.
    """
    kind = type(error)
    base: Any = next(one for one in kind.__mro__ if one.__module__ == "builtins")
    try:
        # The class of the user may have a way of its own to be pickled, which is code.
        _, arguments, *rest = base.__reduce__(error)
        text = (str(error),)
    except Exception:
        return b""
    attributes = next(iter(rest), None) or {}
    contents: tuple[tuple[Any, Any], ...] = (arguments, attributes), (arguments, {}), (text, {})
    for content in contents:
        data = _Limited()
        try:
            pickle.Pickler(data, 5).dump((kind.__module__, kind.__qualname__, *content))
        except Exception:  # noqa: S112 - the next one holds less
            continue
        return data.getvalue()
    return b""


class _Limited(BytesIO):
    """Refuses what is too large, before all of it is copied: it may be most of the memory."""

    def write(self, data: Buffer, /) -> int:
        if self.tell() + memoryview(data).nbytes > BYTES_MAX:
            raise ValueError("too large")
        return super().write(data)
