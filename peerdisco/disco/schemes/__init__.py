"""Opens URLs of any scheme.

Disco's submodules, such as `disco.schemes.scheme_http`, are all aliases of this module.
"""

import sys
from typing import IO, Any

from peerdisco.disco.opening import open_input
from peerdisco.disco.worker.task_io import chain_reader
from peerdisco.disco.worker.task_io import task_input_stream as input_stream


def open(url: str, task: Any = None) -> IO[bytes]:  # noqa: A001 - Disco's name
    """Open a URL as a binary file. Raises ValueError for a scheme that is not supported."""
    del task
    return open_input(url)


def open_chain(url: str, task: Any = None) -> Any:
    """Open a URL, and return an iterator over the records or lines of the file."""
    return chain_reader(open(url, task), None, url)  # type: ignore[arg-type]  # any binary file


def __getattr__(name: str) -> Any:
    """Resolve each of Disco's `scheme_*` submodules to this module."""
    if not name.startswith("scheme_"):
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return sys.modules[__name__]


__all__ = ["input_stream", "open", "open_chain"]
