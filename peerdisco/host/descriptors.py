"""Closes raw file descriptors, for the files and directories that need `os.open`."""

import os
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def closing_descriptor(descriptor: int) -> Iterator[int]:
    """Close a descriptor when the block ends, as `contextlib.closing` does for an object."""
    try:
        yield descriptor
    finally:
        os.close(descriptor)
