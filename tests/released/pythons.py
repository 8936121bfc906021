"""Installations of peerdisco on other Pythons, for the tests of an upgrade of Python."""

import shutil
import subprocess
import sys

import pytest

from peerdisco.demo.nodes import DaemonProcess
from peerdisco.host.uv import find_uv
from tests.released.nodes import SOURCES

COMMAND_TIMEOUT_S = 240


class Installation:
    """A virtual environment with one Python, which imports peerdisco from a source folder."""

    def __init__(self, minor, source, folder):
        interpreter = shutil.which(f"python{minor}")
        if minor == "{}.{}".format(*sys.version_info):
            interpreter = sys.executable
        if interpreter is None:
            pytest.fail(f"this test needs python{minor} on the PATH")
        self.minor = minor
        self.python = folder / "bin/python"
        requirements = ("-r", source / "pyproject.toml", "--extra", "packages")
        for words in (
            ("venv", "--python", interpreter, folder),
            ("pip", "install", "--python", self.python, *requirements),
        ):
            subprocess.run([find_uv(), "--quiet", *words], cwd=folder.parent, check=True)
        paths = "".join(f"{source / part}\n" for part in SOURCES)
        (folder / f"lib/python{minor}/site-packages/peerdisco.pth").write_text(paths)

    def run(self, *words, check=True):
        """Run this Python in the working directory, and return all that it has printed."""
        done = subprocess.run(
            [self.python, *words],
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=COMMAND_TIMEOUT_S,
            check=False,
        )
        assert done.returncode >= 0, f"killed by a signal: {done.stdout}"
        assert check is None or check == (done.returncode == 0), done.stdout
        return done.stdout

    def command(self, *words, check=True):
        """Run `peerdisco`. With `check=False`, it must fail, and with None it may."""
        return self.run("-m", "peerdisco", *words, check=check)


class Node(DaemonProcess):
    """A daemon that can restart in another installation, with the same data directory."""

    def run(self, installation, join=None):
        self.stop()
        self._installation = installation
        self.start(join)
        self.wait_ready(timeout_s=COMMAND_TIMEOUT_S)
        return self

    def _launch(self, arguments, environment, log):
        command = [self._installation.python, "-m", "peerdisco", *arguments]
        return subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=log, stderr=log, env=environment
        )
