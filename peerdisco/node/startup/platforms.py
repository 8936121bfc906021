"""Checks that this machine can run a node. Other platforms can still run clients."""

import sys

from peerdisco.errors import ConfigurationError
from peerdisco.program.minimum_versions import find_outdated, installed_here

NODES = ("linux", "darwin")
"""The platforms that can run a node. macOS is meant only for development and embedded nodes."""


def require_node_platform(feature: str) -> None:
    """Raise ConfigurationError if the platform is unsupported, or a library is too old for a node.

    `feature` names what the user has asked for, and begins the error message.
    """
    if sys.platform not in NODES:
        raise ConfigurationError(
            f"{feature} needs Linux or macOS; this is {sys.platform}. Jobs, maps, datasets, SQL, "
            "files, runs and schedules work from here on a cluster: set PEERDISCO to the output of "
            "`peerdisco token create` on one of its nodes. Without a cluster, start a node in WSL "
            "or in a container, or test a job or a dataset on local files with runner='inline'."
        )
    # A 32-bit Python hashes numbers differently, so two nodes would send a key to two reducers.
    if sys.maxsize < 1 << 32:
        raise ConfigurationError(
            f"{feature} needs a 64-bit Python; {sys.executable} is a 32-bit program. Install a "
            "64-bit operating system and Python, such as Raspberry Pi OS (64-bit)."
        )
    for name, minimum, installed in find_outdated(installed_here):
        raise ConfigurationError(
            f"{feature} needs {name} {minimum} or later; {sys.executable} has {installed}. Run "
            f"`{sys.executable} -m pip install --upgrade {name}`."
        )
