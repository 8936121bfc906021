"""Finds libraries that are too old for peerdisco, locally or in a job's environment."""

import re
from collections.abc import Callable
from importlib import metadata

_AT_LEAST = re.compile(r"([\w.-]+)[^;]*>=\s*([\d.]+)[^;]*")
"""Matches a requirement that has a minimum version and does not belong to an extra."""

WORKERS_NEED = ("blake3", "cbor2", "cloudpickle", "lz4", "msgspec", "zstandard")
"""The libraries that workers need, and that every job's environment therefore contains.

Only the workers of release 0.11.0 import zstandard.
"""


def find_outdated(version_of: Callable[[str], str | None]) -> list[tuple[str, str, str]]:
    """List (name, minimum, installed version) for libraries older than peerdisco requires.

    `version_of` returns a library's installed version, or None if the library is not installed.
    """
    too_old = []
    try:
        requirements = metadata.requires("peerdisco") or []
    except metadata.PackageNotFoundError:  # peerdisco runs from its source folder.
        requirements = []
    for match in filter(None, map(_AT_LEAST.fullmatch, requirements)):
        name, minimum = match.groups()
        installed = version_of(name)
        if installed is not None and _parse_release(installed) < _parse_release(minimum):
            too_old.append((name, minimum, installed))
    return too_old


def installed_here(name: str) -> str | None:
    """Return the locally installed version of a library, or None if it is not installed."""
    try:
        return metadata.version(name)
    except metadata.PackageNotFoundError:  # It was omitted on purpose, or importing it will fail.
        return None


def _parse_release(version: str) -> list[int]:
    release = re.split(r"[^\d.]", version)[0]
    return [int(number) for number in release.split(".") if number]
