"""Finds libraries that are too old for peerdisco, locally or in a job's environment."""

from __future__ import annotations

import re
from collections.abc import Callable
from importlib import metadata

_AT_LEAST = re.compile(r"([\w.-]+)[^;]*>=\s*([\d.]+)[^;]*")
"""A requirement of this package with a minimum version, outside any extra."""

WORKERS_NEED = ("blake3", "cbor2", "cloudpickle", "lz4", "msgspec", "zstandard")
"""The libraries that every environment of a job has."""


def outdated(version_of: Callable[[str], str | None]) -> list[tuple[str, str, str]]:
    """List (name, minimum, installed version) for libraries older than peerdisco requires."""
    too_old = []
    try:
        requirements = metadata.requires("peerdisco") or []
    except metadata.PackageNotFoundError:  # peerdisco runs from its source folder
        requirements = []
    for match in filter(None, map(_AT_LEAST.fullmatch, requirements)):
        name, minimum = match.groups()
        if (installed := version_of(name)) is not None and _numbers(installed) < _numbers(minimum):
            too_old.append((name, minimum, installed))
    return too_old


def installed_here(name: str) -> str | None:
    """Return the locally installed version of a library, or None if it is not installed."""
    try:
        return metadata.version(name)
    except metadata.PackageNotFoundError:  # omitted on purpose, or its import fails
        return None


def _numbers(version: str) -> list[int]:
    release = re.split(r"[^\d.]", version)[0]
    return [int(number) for number in release.split(".") if number]
