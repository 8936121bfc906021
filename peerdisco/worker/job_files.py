"""Reports errors in creating the files that are sent with a job.

A bad file name is the job's fault, since every node would fail alike.
"""

import errno
from collections.abc import Iterator
from contextlib import contextmanager

from peerdisco.worker.loading import BadFunctions

_CLASH = "the job has a file and a folder of the same name"
_REASONS = {
    errno.ENAMETOOLONG: "its name is too long",
    errno.EEXIST: _CLASH,
    errno.EISDIR: _CLASH,
    errno.ENOTDIR: _CLASH,
    errno.EILSEQ: "its name has a character that the file system does not allow",
}


@contextmanager
def creating(name: str) -> Iterator[None]:
    """Convert errors caused by a bad file name to BadFunctions. Other errors pass unchanged."""
    try:
        yield
    except (OSError, ValueError) as error:  # ValueError: a null byte or a lone surrogate
        code = error.errno if isinstance(error, OSError) else errno.EILSEQ
        if code not in _REASONS:
            raise
        raise BadFunctions(
            f"cannot create the job's file {name!r:.100}: {_REASONS[code]}; rename it"
        ) from None
