"""The directory in which programs without a cluster keep their tags.

It is an ordinary data directory, which the embedded node of one program at a time uses. Its file
`embedded` shows that no other node has taken it over. That file is empty until a tag is changed.
Next: `peerdisco/node/startup/embedded.py`.
"""

import contextlib
import os
import shlex
from pathlib import Path

from peerdisco.errors import ConfigurationError
from peerdisco.host.data_directory import SYSTEM_DIRECTORY
from peerdisco.host.own_client import default_data_directory

PEER = ":local:"
"""The value of `peer` that selects this directory, even if the machine has a node."""
TEMPORARY = ":embedded:"
"""The value of `peer` for a node that never uses this directory. No host can have this name."""
MARKER = "embedded"
HAS_TAGS = "This directory contains the tags of programs that ran without a cluster.\n"


def directory() -> Path:
    """Return the path of the directory, which may not exist."""
    return _state_folder() / "peerdisco-tags"


def has_tags() -> bool:
    """Return True if a program without a cluster has stored tags."""
    with contextlib.suppress(OSError):
        return (directory() / MARKER).stat().st_size > 0
    return False


def describe_hidden_tags() -> str:
    """Explain that a node lacks the tags in the directory, or return "" if there are none."""
    if not has_tags():
        return ""
    return (
        f"this machine's node lacks the tags that programs without a cluster have stored in "
        f"{directory()}. To use them, set PEERDISCO={PEER}. To copy them to the node, run "
        f"`peerdisco backup create --peer {PEER} copy && peerdisco restore copy`, and then "
        f"delete {shlex.quote(str(directory()))}"
    )


def remember_own_node(root: Path) -> None:
    """Note the data directory of the node that programs find by default, if that is possible."""
    with contextlib.suppress(OSError):
        link = _own_node_link()
        link.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        link.unlink(missing_ok=True)
        link.symlink_to(root)


def find_own_node() -> Path | None:
    """Return the data directory of this machine's own node, whether or not that node is running."""
    roots = [_own_node_link().resolve(), SYSTEM_DIRECTORY]
    with contextlib.suppress(ConfigurationError, OSError):
        roots.insert(0, default_data_directory())
    return next(filter(_holds_node, roots), None)


def _holds_node(root: Path) -> bool:
    try:
        return "identity" in os.listdir(root)
    except PermissionError:  # A system service keeps its directory private.
        return True
    except OSError:
        return False


def _own_node_link() -> Path:
    return _state_folder() / "peerdisco-node"


def _state_folder() -> Path:
    return Path(os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state")).absolute()
