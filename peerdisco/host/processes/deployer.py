"""`HostDeployer`: runs `peerdisco deploy` for a node, one child process for each deployment.

What a process prints goes to a file without a name, which is read only when somebody asks.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path

from peerdisco.errors import ConfigurationError
from peerdisco.security.host_names import parse_patterns
from peerdisco.security.private_dirs import make_private

PRINTED_BYTES_MAX = 1 << 20


@contextmanager
def host_deployer(root: Path, key: str, patterns: str) -> Iterator[HostDeployer | None]:
    """The deployer of a node with these options, if it has one. Raises PeerdiscoError."""
    if not key and not patterns:
        yield None
        return
    if not key or not patterns:
        raise ConfigurationError("--deploy-key and --deploy-hosts work only together")
    parse_patterns(patterns)
    file = os.path.abspath(os.path.expanduser(key))
    if not (os.path.isfile(file) and os.access(file, os.R_OK)):
        raise ConfigurationError(f"--deploy-key: this user cannot read a file {file}")
    with closing(HostDeployer(root, file)) as deployer:
        yield deployer


class HostDeployer:
    """The `Deployer` of the node whose data directory is `root`, with the file of its key."""

    def __init__(self, root: Path, key: str) -> None:
        self._folder, self._key = root / "deploy", key
        self._runs: list[_Run] = []

    def start(self, arguments: Sequence[str], client: str) -> _Run:
        make_private(self._folder)
        words = [sys.executable, "-P", "-m", "peerdisco", "deploy", "--json"]
        words += ["--identity", self._key, "--known-hosts", str(self._folder / "known_hosts")]
        run = _Run([*words, *arguments], client, self._folder)
        self._runs = [*(one for one in self._runs if not one.is_closed), run]
        return run

    def close(self) -> None:
        for run in self._runs:
            run.close()


class _Run:
    def __init__(self, words: Sequence[str], client: str, folder: Path) -> None:
        self._printed = tempfile.TemporaryFile(dir=folder)  # noqa: SIM115 - until `close`
        self.is_closed = False
        try:
            self._process = subprocess.Popen(  # noqa: S603 - no shell
                words,
                stdin=subprocess.DEVNULL,
                stdout=self._printed,
                stderr=self._printed,
                env={**os.environ, "PEERDISCO": client, "TMPDIR": str(folder)},
            )
        except OSError:
            self._printed.close()
            raise

    def poll(self) -> tuple[int | None, bytes]:
        status = self._process.poll()  # before reading, so an ended run's output is complete
        return status, os.pread(self._printed.fileno(), PRINTED_BYTES_MAX, 0)

    def close(self) -> None:
        self.is_closed = True
        self._process.terminate()  # on SIGTERM the command ends ssh and deletes its archives
        self._printed.close()
