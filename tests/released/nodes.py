"""Daemons that run the code of an earlier release, taken out of the history of this repository."""

import io
import os
import shutil
import subprocess
import tarfile
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from peerdisco.demo.nodes import join_token_of
from tests.peerdisco.end_to_end.conftest import ForkedDaemon


class Release(NamedTuple):
    commit: str
    wire: int
    """Its highest wire version."""


ROOT = Path(__file__).parents[2]
RELEASES = {
    "0.1.0": Release("ecfe15c", 1),
    "0.2.0": Release("e6549858", 2),
    "0.3.0": Release("af11ff38", 3),
    "0.4.0": Release("1054cf1e", 4),
    "0.5.0": Release("c203593d", 5),
    "0.6.0": Release("7150c525", 6),
    "0.7.0": Release("8a60ee84", 7),
    "0.8.0": Release("8faf9927", 8),
    "0.9.0": Release("4864e9bf", 9),
    "0.10.0": Release("b77a7b1c", 10),
    "0.11.0": Release("c0b28578", 11),
}
RELEASE = RELEASES["0.1.0"].commit
"""The first release, whose data every later commit must open."""
*_, LAST = RELEASES
"""The release whose programs and nodes must work with this code."""

SOURCES = (".", "common", "gossip", "dht_storage", "election", "webui", "simulations")


class NoHistory(Exception):
    """The release cannot be had here. The message says what is needed."""


def take_out(commit: str, where: Path) -> Path:
    """The source of a commit, in that folder."""
    git = shutil.which("git")
    if git is None:
        raise NoHistory("needs git")
    # A hook that runs the tests has told git of another repository.
    known = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")}
    command = [git, "archive", "--format=tar", commit]
    done = subprocess.run(command, cwd=ROOT, env=known, capture_output=True, check=False)
    if done.returncode:
        raise NoHistory(f"needs the Git history back to {commit}")
    with tarfile.open(fileobj=io.BytesIO(done.stdout)) as archive:
        unpack(archive, where)
    return where


def unpack(archive: tarfile.TarFile, where: Path) -> None:
    """Take all files out, by the careful filter where this Python has it (not in 3.11.2)."""
    options: dict[str, Any] = {"filter": "data"} if hasattr(tarfile, "data_filter") else {}
    archive.extractall(where, **options)


def environment(source: Path) -> dict[str, str]:
    """What lets this interpreter, with its libraries, run the code in a folder."""
    paths = os.pathsep.join(str(source / part) for part in SOURCES)
    return {"PYTHONPATH": paths, "PYTHONSAFEPATH": "1"}  # else the working directory came first


class Node(ForkedDaemon):
    """A daemon that can be started with other code than this."""

    priority_options = ()  # Releases before 0.9.0 would refuse the setting.

    def run(self, source: Path, join: str | None = None) -> None:
        """Stop what runs, and start with that source."""
        self.stop()
        with pytest.MonkeyPatch.context() as patch:
            if source != ROOT:  # these variables need a new interpreter; this code can be forked
                for name, value in environment(source).items():
                    patch.setenv(name, value)
            self.start(join)


def run_three(nodes: list[Node], source: Path) -> None:
    """Make one cluster of three nodes."""
    nodes[0].run(source)
    nodes[0].wait_ready()
    for node in nodes[1:]:
        node.run(source, join_token_of(nodes[0]))
    for node in nodes:
        node.wait_ready(3)
