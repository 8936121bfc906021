"""Installs peerdisco on a machine that is added to a cluster by hand.

This module is the `__main__` of the archive that `pack.py` writes.

It installs the archive's build once, as a deployment would, and then runs that build's `peerdisco`.
Like `agent.py`, it must run on Python 3.9 with only the standard library.
"""

from __future__ import annotations

import fcntl
import json
import os
import platform
import sys
import zipfile
from contextlib import suppress
from pathlib import Path

from peerdisco.deploy.agent import USER_LINK, HostAgent, Json, StepFailed, find_python, list_pythons

ROOT = "~/.local/share/peerdisco-builds"


class _Installer(HostAgent):
    """Installs a build in the same way as a deployment, but does not manage a node."""

    def __init__(self, root: Path, archive: zipfile.ZipFile) -> None:
        super().__init__()
        self._root = root
        self._archive = archive

    def choose_python(self, wanted: str, places: list[str]) -> str:
        """Find or install a Python, preferably the cluster's, and return its version."""
        installed = f"{self._root}/pythons/{wanted}/bin/python{wanted}"
        found = find_python([installed, *list_pythons(wanted, places), sys.executable])
        version, self._python = found or (wanted, installed)
        if not found:
            _say(f"downloading Python {wanted} with uv")
            try:
                self.install_python(wanted)
            except StepFailed as error:
                raise StepFailed(f"{error}\nInstall Python {wanted}, or uv to get it") from None
        if version != wanted:
            _say(f"this is Python {version}; jobs from Python {wanted} need that version here")
        return version

    def install(self, name: str, version: str, about: Json) -> str:
        """Install the build.

        Returns the reason why its C module is unavailable, or an empty string.
        """
        if about["fits"] == [version, sys.platform, platform.machine()]:
            self.create(name)
            self._add(name, "own", "libraries")
            with suppress(StepFailed):  # if an import fails, the libraries are fetched instead
                return self.check(name, about["modules"])
        _say("fetching libraries from this machine's index, since the sent ones do not work here")
        self.create(name)
        self.fetch(name, about["requirements"], about["pins"])
        self._add(name, "own")
        return self.check(name, about["modules"])

    def _add(self, name: str, *parts: str) -> None:
        for part in parts:
            with self._archive.open(part) as file:
                self._extract(name, file)

    def _build(self, name: str) -> Path:
        return self._root / name

    def _save(self) -> None:
        pass


def main() -> None:
    """Install the build if necessary, and run `peerdisco` with the arguments."""
    with zipfile.ZipFile(sys.argv[0]) as archive:
        about = json.loads(archive.read("build.json"))
        root = Path(ROOT).expanduser()
        root.mkdir(parents=True, exist_ok=True)
        with (root / "lock").open("a") as lock:  # machines may share a home
            fcntl.flock(lock, fcntl.LOCK_EX)
            installer = _Installer(root, archive)
            version = installer.choose_python(about["python"], about["places"])
            folder = root / f"{about['id']}-py{version}-{platform.machine()}"
            if not (folder / "complete").exists():
                _say(f"installing into {folder}")
                if missing := installer.install(folder.name, version, about):
                    _say(f"without the compiled module, jobs take more CPU time: {missing}")
                installer.finish(folder.name)
            program = _link(root, folder / "bin/peerdisco")
    _say(f"installed as {program}")
    if sys.argv[1:]:
        os.execv(program, [str(program), *sys.argv[1:]])  # noqa: S606


def _link(root: Path, program: Path) -> Path:
    """Add a link to the program in the user's PATH.

    An existing file is replaced only if it is a link to an earlier build.
    """
    link = Path(USER_LINK).expanduser()
    with suppress(OSError):
        if link.is_symlink() and link.readlink().is_relative_to(root):
            link.unlink()
        link.parent.mkdir(parents=True, exist_ok=True)
        link.symlink_to(program)
        return link
    return program


def _say(text: str) -> None:
    sys.stderr.write(f"peerdisco: {text}\n")


if __name__ == "__main__":
    try:
        main()
    except (StepFailed, OSError) as error:
        sys.exit(f"peerdisco: cannot install: {error}")
