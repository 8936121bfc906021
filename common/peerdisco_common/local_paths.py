"""Converts the paths of this machine, which may run Windows, to the names that a cluster uses."""

import os
import re

_SLASH_BEFORE_DRIVE = re.compile(r"\A/(?=[A-Za-z]:)")


def is_windows() -> bool:
    """Return True if this machine's paths have drives and backslashes."""
    return os.sep == "\\"


def with_slashes(path: str | os.PathLike[str]) -> str:
    """Return a path with forward slashes as separators, even on Windows.

    All code that parses file names expects this form.
    """
    return os.fspath(path).replace(os.sep, "/")


def from_url_path(path: str) -> str:
    """Convert the unquoted path of a `file://` URL, such as `/C:/data`, to a local path."""
    return with_slashes(_SLASH_BEFORE_DRIVE.sub("", path)) if is_windows() else path
