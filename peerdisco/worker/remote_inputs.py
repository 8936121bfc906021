"""Inputs that workers open by their URLs: by functions of the job, or else by fsspec.

They are copied to the task's own folder first, like those from the web, so that readers can seek.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import closing
from typing import Any, BinaryIO

from peerdisco.dataflow.files import Files
from peerdisco.dataflow.texts.streams import READ_BYTES

Schemes = Mapping[str, Callable[[str], BinaryIO]]
"""For each scheme a function that gets a URL and returns an open binary file."""


class RemoteInputs:
    """Opens the remote inputs of one task; `directory` is for their copies."""

    def __init__(self, files: Files, directory: str, schemes: Schemes) -> None:
        self._files = files
        self._directory = directory
        self._schemes = schemes
        self._copies = 0

    def open(self, url: str) -> BinaryIO:
        """A copy of what is at a URL. Raises whatever its opener raises, and ImportError."""
        self._copies += 1
        path = f"{self._directory}/remote-{self._copies}"
        opener = self._schemes.get(url.partition(":")[0]) or _open_by_fsspec
        with closing(opener(url)) as source, self._files.open_write(path) as target:
            while block := source.read(READ_BYTES):
                target.write(block)
        return self._files.open_read(path)


def _open_by_fsspec(url: str) -> Any:
    from fsspec import open as open_url  # the node may do without

    return open_url(url, "rb").open()
