"""Supported platforms: Linux runs everything, macOS a single machine, others only clients."""

from __future__ import annotations

import sys

from peerdisco.errors import ConfigurationError
from peerdisco.program.minimum_versions import installed_here, outdated

NODES = ("linux", "darwin")
"""Where a node runs; production is Linux, macOS is for development and embedded nodes."""


def require_node_platform(feature: str) -> None:
    """Raises ConfigurationError, naming the feature, where no node can run."""
    if sys.platform not in NODES:
        raise ConfigurationError(
            f"{feature} needs Linux or macOS; this is {sys.platform}. To use a cluster from "
            "here, set PEERDISCO to the output of `peerdisco token create` on one of its nodes."
        )
    for name, least, installed in outdated(installed_here):
        raise ConfigurationError(
            f"{feature} needs {name} {least} or later; {sys.executable} has {installed}. Run "
            f"`{sys.executable} -m pip install --upgrade {name}`."
        )
