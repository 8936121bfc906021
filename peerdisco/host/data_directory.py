"""Chooses the directory in which a node keeps its data."""

import os
import sys
from pathlib import Path

from peerdisco.errors import ConfigurationError

SYSTEM_DIRECTORY = Path("/var/lib/peerdisco")


def data_directory(option: str | None) -> Path:
    """Return the node's data directory.

    In order of precedence, this is the `--data` option, `PEERDISCO_DATA`, systemd's state
    directory, /var/lib/peerdisco for root on Linux, or a folder in the user's XDG state directory.
    Raises ConfigurationError if that needs a home directory and the user has none, which is common
    in containers.
    """
    configured = option or os.environ.get("PEERDISCO_DATA")
    if not configured and os.environ.get("STATE_DIRECTORY"):  # set by systemd
        return Path(os.environ["STATE_DIRECTORY"].split(":")[0])
    if not configured and sys.platform.startswith("linux") and os.geteuid() == 0:
        return SYSTEM_DIRECTORY
    state_home = os.environ.get("XDG_STATE_HOME") or "~/.local/state"
    try:
        return Path(configured or f"{state_home}/peerdisco").expanduser().absolute()
    except RuntimeError:
        raise ConfigurationError(
            f"cannot resolve {configured or 'the default data directory'}: this user has no home "
            "directory. Set the data directory with --data or PEERDISCO_DATA."
        ) from None
