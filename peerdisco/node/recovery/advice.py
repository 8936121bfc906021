"""The instructions for the operator of a node that can no longer use its data directory."""

from __future__ import annotations

import shlex
from pathlib import Path

from peerdisco.errors import OutdatedDirectory


def advise_rejoining(error: Exception, root: Path, name: str) -> str:
    """Return the error's message, followed by the steps that replace the node with a new node."""
    directory = shlex.quote(str(root))
    aside = root.with_name(f"{root.name}.old")
    while aside.exists():
        aside = aside.with_name(f"{aside.name}.old")
    advice = (
        f"{error}.\n"
        "To rejoin the cluster as a new node:\n"
        "  1. Move the data directory aside, and keep it until `peerdisco status` is healthy:\n"
        f"       mv {directory} {shlex.quote(str(aside))}\n"
        "  2. On another node's machine, remove the old node and create a join token:\n"
        f"       peerdisco recover {shlex.quote(name)}\n"
        "       peerdisco token join\n"
        "  3. Start this node with its usual options and the printed --join option.\n"
        "If the cluster has no other node, skip step 2, start without --join, and load a backup "
        "with `peerdisco restore`."
    )
    if isinstance(error, OutdatedDirectory):
        advice += (
            "\nOnly if no better copy of the data exists, you can accept the loss instead: "
            f"peerdisco recover --accept-outdated {directory}"
        )
    return advice
