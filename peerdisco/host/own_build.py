"""Computes the *build* ID, which identifies the exact source code that is running.

A version number identifies only a release.
"""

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
"""The suffixes of the hashed files. Compiled files are left out, so that a wheel has the same build
ID as the checkout from which it was built."""
CHARACTERS = 12


@functools.cache
def own_build() -> str:
    """Return the build ID of the running code, which is a short hash of its source files.

    The first call reads all of these files, so never call this at import time.
    """
    digest = hashlib.sha256()
    for name, path in sorted(_find_sources()):
        with open(path, "rb", buffering=0) as file:
            content = file.read()
        digest.update(b"%b\0%d\0%b" % (os.fsencode(name), len(content), content))
    return digest.hexdigest()[:CHARACTERS]


def _find_sources() -> Iterator[tuple[str, str]]:
    """Yield each source file's relative name in a wheel, and its path on this machine."""
    for package in PACKAGES:
        spec = find_spec(package)
        if spec is None or spec.origin is None:
            continue
        root = os.path.dirname(spec.origin)
        for folder, subfolders, files in os.walk(root):
            subfolders[:] = [
                name for name in subfolders if not name.startswith((".", "__pycache__"))
            ]
            for name in files:
                if name.endswith(SOURCES) and not name.startswith("."):  # skip editors' files
                    yield f"{package}{folder.removeprefix(root)}/{name}", f"{folder}/{name}"
