"""Hides the installation's paths, so that a run is the same in every checkout.

The size of a message determines its timing, so a path in a traceback would make the same seed
behave differently in each checkout. Workers therefore report files relative to the installation.
The hygiene checker verifies that no path is sent in any other way (N8).
"""

import functools
import os
import sysconfig
from importlib.util import find_spec

from msgspec.structs import replace

from peerdisco.program.modules import OURS
from peerdisco.spec.messages.task_messages import Failed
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
    """Return an installation folder whose path occurs in `data`, or "" if there is none."""
    return next((folder for folder in _folders() if os.fsencode(folder) in data), "")


def portable(text: str) -> str:
    """Replace the installation's paths in a text, so that it is the same in any checkout."""
    for folder, name in _folders().items():
        text = text.replace(folder, name)
    return text


def portable_response(frame: bytes) -> bytes:
    """Return a worker's response frame, with installation paths removed from any traceback."""
    response = decode_response(frame) if path_in(frame) else None
    if not isinstance(response, Completed) or not isinstance(failed := response.outcome, Failed):
        return frame
    return encode(
        replace(
            response,
            outcome=replace(
                failed, error=replace(failed.error, traceback=portable(failed.error.traceback))
            ),
        )
    )
