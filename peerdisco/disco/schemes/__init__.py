"""Opens what a URL names, whatever its scheme: `disco.schemes.scheme_http` is this module, too."""

from __future__ import annotations

import sys
from typing import IO, Any

from peerdisco.disco.task import input_url
from peerdisco.disco.worker.task_io import chain_reader
from peerdisco.disco.worker.task_io import task_input_stream as input_stream

REPLACED = {
    "discodb": "an index is a job's results, partitioned and sorted by key",
    "redis": "let the functions of the job connect to it",
}


def open(url: str, task: Any = None) -> IO[bytes]:  # noqa: A001 - Disco's name
    """A binary file over what a URL names. Raises ValueError for a scheme that is not read."""
    from peerdisco.client.opening import open_url
    from peerdisco.client.resolve import connect

    del task
    if reason := refusal(url):
        raise ValueError(reason)
    return open_url(connect(), input_url(url))[0]


def refusal(url: object) -> str:
    """Why a URL cannot be read, and what to do instead; empty for all others."""
    scheme = str(url).partition("://")[0]
    return f"{scheme}:// is not supported: {REPLACED[scheme]}" if scheme in REPLACED else ""


def open_chain(url: str, task: Any = None) -> Any:
    """The records in what a URL names."""
    return chain_reader(open(url, task), None, url)  # type: ignore[arg-type]  # any binary file


def __getattr__(name: str) -> Any:
    """Each of Disco's modules for a scheme is this one."""
    if not name.startswith("scheme_"):
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return sys.modules[__name__]


__all__ = ["input_stream", "open", "open_chain"]
