"""Loads a job's code into a task process.

The job's functions and classes are placed in modules, and the files of its packages are written to
disk.
"""

import shutil
import sys
import tempfile
from functools import partial
from pathlib import Path

from peerdisco.program.files import Package
from peerdisco.worker.loading import FunctionCache, Functions, MissingHere
from peerdisco.worker.local_files import LocalFiles
from peerdisco.worker.process.pools import share_with_children
from peerdisco.worker.program.definitions import Definitions


class ProgramCache(FunctionCache):
    """Loads job packs into real modules of this process. Paths are relative to `root`."""

    def __init__(self, root: Path) -> None:
        super().__init__(LocalFiles(root), partial(_definitions, root.absolute()))

    def load(self, pack_id: str, path: str, stage: int | None = None) -> Functions:
        """Load a serialized job's functions, and unpack its packages into a folder beside it."""
        functions = super().load(pack_id, path, stage)
        if functions.spec and functions.spec.environment and not is_in_environment():
            # With the node's own libraries, results might be wrong without an error.
            raise MissingHere("this worker was not started in the job's environment")
        assert isinstance(functions.loader, Definitions)
        functions.loader.add_packages(functions.payload.packages)
        if functions.options.items:
            share_with_children(functions.loader)
        return functions


def is_in_environment() -> bool:
    """Return True if this process runs in a virtual environment that was built for a job."""
    return Path(sys.prefix).match("environments/built/*")


def _definitions(root: Path, pack: str) -> Definitions:
    return Definitions(partial(_install, root, pack))


def _install(root: Path, pack: str, package: Package) -> Path:
    home = root / f"{pack}-packages"
    folder = _unpack(package, home)
    if str(home) not in sys.path:  # for packages of which no code was pickled
        sys.path.insert(0, str(home))
    return folder


def _unpack(package: Package, home: Path) -> Path:
    """Unpack a package unless it is already unpacked, and return its folder.

    The folder appears atomically, because several tasks may do this at the same time.
    """
    if not package.compressed:
        return Path(package.folder)
    folder = home / package.name
    if not folder.exists():
        home.mkdir(exist_ok=True)
        draft = Path(tempfile.mkdtemp(prefix=".", dir=home))
        try:
            files = LocalFiles(draft)
            for path, content in package.files().items():
                with files.open_write(path) as file:
                    file.write(content)
            draft.rename(folder)
        except OSError:
            shutil.rmtree(draft, ignore_errors=True)
            if not folder.exists():  # else another task was faster
                raise
    return folder
