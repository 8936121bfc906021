"""Supported platforms: Linux runs everything, macOS a single machine, others only clients."""

from __future__ import annotations

import re
import sys
from importlib import metadata

from peerdisco.errors import ConfigurationError

NODES = ("linux", "darwin")
"""Where a node runs; production is Linux, macOS is for development and embedded nodes."""

_AT_LEAST = re.compile(r"([\w.-]+)[^;]*>=\s*([\d.]+)[^;]*")
"""A requirement of this package with a minimum version, outside any extra."""


def require_node_platform(feature: str) -> None:
    """Raises ConfigurationError, naming the feature, where no node can run."""
    if sys.platform not in NODES:
        raise ConfigurationError(
            f"{feature} needs Linux or macOS; this is {sys.platform}. To use a cluster from "
            "here, set PEERDISCO to the output of `peerdisco token create` on one of its nodes."
        )
    for name, least, installed in _outdated():
        raise ConfigurationError(
            f"{feature} needs {name} {least} or later; {sys.executable} has {installed}. Run "
            f"`{sys.executable} -m pip install --upgrade {name}`."
        )


def _outdated() -> list[tuple[str, str, str]]:
    """Installed libraries that are older than this package requires."""
    found = []
    try:
        requirements = metadata.requires("peerdisco") or []
    except metadata.PackageNotFoundError:  # it runs without having been installed
        requirements = []
    for match in filter(None, map(_AT_LEAST.fullmatch, requirements)):
        name, least = match.groups()
        try:
            installed = metadata.version(name)
        except metadata.PackageNotFoundError:  # omitted on purpose, or its import fails
            continue
        if _numbers(installed) < _numbers(least):
            found.append((name, least, installed))
    return found


def _numbers(version: str) -> list[int]:
    release = re.split(r"[^\d.]", version)[0]
    return [int(number) for number in release.split(".") if number]
