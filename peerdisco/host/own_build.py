"""Which *build* of peerdisco this is: a version names the release, a build the exact code."""

from __future__ import annotations

import functools
import hashlib
import os
from collections.abc import Iterator
from importlib.util import find_spec

PACKAGES = (
    "peerdisco",
    "peerdisco_common",
    "peerdisco_gossip",
    "peerdisco_dht",
    "peerdisco_election",
    "peerdisco_webui",
    "peerdisco_sim",
)
SOURCES = (".py", ".c", ".h", ".html", ".css", ".js")
"""The files of a build's hash. Compiled ones are left out, so a wheel equals its checkout."""
CHARACTERS = 12


@functools.cache
def own_build() -> str:
    """Hash the source files. The first call reads them all, so never call this at import time."""
    digest = hashlib.sha256()
    for name, path in sorted(_sources()):
        with open(path, "rb", buffering=0) as file:
            content = file.read()
        digest.update(b"%b\0%d\0%b" % (os.fsencode(name), len(content), content))
    return digest.hexdigest()[:CHARACTERS]


def _sources() -> Iterator[tuple[str, str]]:
    """The source files: the name of each in a wheel, and its path here."""
    for package in PACKAGES:
        if (spec := find_spec(package)) is None or spec.origin is None:
            continue
        top = os.path.dirname(spec.origin)
        for folder, inner, files in os.walk(top):
            inner[:] = [name for name in inner if not name.startswith((".", "__pycache__"))]
            for name in files:
                if name.endswith(SOURCES) and not name.startswith("."):  # skip editors' files
                    yield f"{package}{folder.removeprefix(top)}/{name}", f"{folder}/{name}"
