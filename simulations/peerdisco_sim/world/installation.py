"""Where the code is installed, which must not matter to a run.

The size of a message decides its timing, so a path in a traceback would make the same seed another
run in each checkout. Workers therefore report files by their places in the installation, and N8
checks that no path is sent in another way.
"""

from __future__ import annotations

import functools
import os
import sysconfig
from importlib.util import find_spec

from msgspec.structs import replace

from peerdisco.messages import Failed
from peerdisco.program.modules import OURS
from peerdisco.worker.messages import Completed, decode_response, encode


@functools.cache
def _folders() -> dict[str, str]:
    """Map the installation's folders, inner ones first, to their portable replacements."""
    libraries = os.path.dirname(os.__file__), *map(sysconfig.get_path, ("purelib", "platlib"))
    names = {os.path.join(folder, ""): "" for folder in libraries}
    for package in OURS:
        spec = find_spec(package)
        if spec is not None and spec.origin is not None:
            names[os.path.join(os.path.dirname(spec.origin), "")] = f"{package}/"
    return dict(sorted(names.items(), reverse=True))


def path_in(data: bytes | bytearray) -> str:
    """A folder of the installation that the data names; empty if there is none."""
    return next((folder for folder in _folders() if os.fsencode(folder) in data), "")


def portable(text: str) -> str:
    """Replace the installation's paths in a text, so that it is the same in any checkout."""
    for folder, name in _folders().items():
        text = text.replace(folder, name)
    return text


def portable_response(frame: bytes) -> bytes:
    """A worker's response, with a `portable` traceback if it reports a failure."""
    response = decode_response(frame) if path_in(frame) else None
    if not isinstance(response, Completed) or not isinstance(failed := response.outcome, Failed):
        return frame
    error = replace(failed.error, traceback=portable(failed.error.traceback))
    return encode(replace(response, outcome=replace(failed, error=error)))
