"""The command that installs a library on this node, for the advice in `spec/library_notes.py`."""

from __future__ import annotations

import json
import os
import shlex
import shutil
import socket
import sys
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path

from peerdisco.spec.library_notes import DEPLOY

CONTAINER_FILES = ("/.dockerenv", "/run/.containerenv")


def own_installer() -> str:
    """The command that installs libraries on this node, without the package names."""
    if host := _deployed_as():
        return f"{DEPLOY} {shlex.quote(host)}"
    python = shlex.quote(sys.executable)
    # Outside of a virtual environment, pip falls back on the user's own folder.
    is_closed = sys.prefix != sys.base_prefix and not os.access(sys.prefix, os.W_OK)
    before = "in its image, as root: " if is_closed and _is_in_container() else ""
    sudo = "sudo " if is_closed and not before else ""
    if find_spec("pip"):
        return f"{before}{sudo}{python} -m pip install"
    beside = os.pathsep.join([os.path.dirname(sys.executable), os.environ.get("PATH", "")])
    if uv := shutil.which("uv", path=beside):  # as after `uv tool install`
        return f"{before}{sudo}{shlex.quote(uv)} pip install --python {python}"
    return f"{before}{sudo}{python} -m ensurepip && {sudo}{python} -m pip install"


def _deployed_as() -> str:
    """The operator's name for this host, if this is a build of `deploy/agent.py`."""
    builds = Path(sys.prefix).resolve().parent
    with suppress(OSError, ValueError):
        if builds.name == "builds":
            state = json.loads((builds.parent / "state.json").read_text())
            return str(state.get("host") or socket.gethostname())
    return ""


def _is_in_container() -> bool:
    return "KUBERNETES_SERVICE_HOST" in os.environ or any(map(os.path.exists, CONTAINER_FILES))
