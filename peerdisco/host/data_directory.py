"""Where a node of this user keeps its data."""

from __future__ import annotations

import os
import sys
from pathlib import Path

from peerdisco.errors import ConfigurationError

SYSTEM_DIRECTORY = Path("/var/lib/peerdisco")


def data_directory(option: str | None) -> Path:
    """The node's data directory: from the option, the environment, or the system's convention.

    Raises ConfigurationError for a user without a home directory, as many containers have.
    """
    given = option or os.environ.get("PEERDISCO_DATA")
    if not given and os.environ.get("STATE_DIRECTORY"):  # given by systemd
        return Path(os.environ["STATE_DIRECTORY"].split(":")[0])
    if not given and sys.platform.startswith("linux") and os.geteuid() == 0:
        return SYSTEM_DIRECTORY
    state = os.environ.get("XDG_STATE_HOME") or "~/.local/state"
    try:
        return Path(given or f"{state}/peerdisco").expanduser().absolute()
    except RuntimeError:
        raise ConfigurationError(
            f"cannot resolve {given or 'the default data directory'}: this user has no home "
            "directory. Set the data directory with --data or PEERDISCO_DATA."
        ) from None
