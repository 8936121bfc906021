"""Works out how to install a library on this node, so that error messages can suggest a command.

`spec/reports/library_notes.py` writes those messages.
"""

import json
import os
import shlex
import shutil
import socket
import sys
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path

from peerdisco.spec.reports.library_notes import DEPLOY

CONTAINER_FILES = ("/.dockerenv", "/run/.containerenv")


def own_installer() -> str:
    """Return the command that installs libraries on this node, without the package names."""
    if host := _deployed_host_name():
        return f"{DEPLOY} {shlex.quote(host)}"
    python = shlex.quote(sys.executable)
    # Outside a virtual environment root is not needed, because pip falls back to the user's site.
    needs_root = sys.prefix != sys.base_prefix and not os.access(sys.prefix, os.W_OK)
    hint = "in its image, as root: " if needs_root and _is_in_container() else ""
    sudo = "sudo " if needs_root and not hint else ""
    if find_spec("pip"):
        return f"{hint}{sudo}{python} -m pip install"
    search_path = os.pathsep.join([os.path.dirname(sys.executable), os.environ.get("PATH", "")])
    if uv := shutil.which("uv", path=search_path):  # `uv tool install` does not install pip
        return f"{hint}{sudo}{shlex.quote(uv)} pip install --python {python}"
    return f"{hint}{sudo}{python} -m ensurepip && {sudo}{python} -m pip install"


def _deployed_host_name() -> str:
    """Return this host's name in `peerdisco deploy`, or "" if the node was not deployed by it."""
    builds = Path(sys.prefix).resolve().parent
    with suppress(OSError, ValueError):
        if builds.name == "builds":
            state = json.loads((builds.parent / "state.json").read_text())
            return str(state.get("host") or socket.gethostname())
    return ""


def _is_in_container() -> bool:
    return "KUBERNETES_SERVICE_HOST" in os.environ or any(map(os.path.exists, CONTAINER_FILES))
