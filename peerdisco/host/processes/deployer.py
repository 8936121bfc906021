"""Runs `peerdisco deploy` on behalf of a node, with one child process for each deployment.

A process's output goes to an anonymous temporary file, which is read on request.
"""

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
    """Provide the deployer for `--deploy-key` and `--deploy-hosts`, or None if neither is set.

    Raises PeerdiscoError if the options are invalid.
    """
    if not key and not patterns:
        yield None
        return
    if not key or not patterns:
        raise ConfigurationError("--deploy-key and --deploy-hosts must be used together")
    parse_patterns(patterns)
    file = os.path.abspath(os.path.expanduser(key))
    if not (os.path.isfile(file) and os.access(file, os.R_OK)):
        raise ConfigurationError(f"--deploy-key: this user cannot read the file {file}")
    with closing(HostDeployer(root, file)) as deployer:
        yield deployer


class HostDeployer:
    """Deploys nodes to other machines over ssh. It implements `Deployer` for real nodes.

    `root` is this node's data directory, and `key` is the path of its ssh key.
    """

    def __init__(self, root: Path, key: str) -> None:
        self._folder = root / "deploy"
        self._key = key
        self._runs: list[_Run] = []

    def start(self, arguments: Sequence[str], client: str) -> _Run:
        make_private(self._folder)
        command = [sys.executable, "-P", "-m", "peerdisco", "deploy", "--json"]
        command += ["--identity", self._key, "--known-hosts", str(self._folder / "known_hosts")]
        run = _Run([*command, *arguments], client, self._folder)
        self._runs = [earlier for earlier in self._runs if not earlier.is_closed]
        self._runs.append(run)
        return run

    def close(self) -> None:
        for run in self._runs:
            run.close()


class _Run:
    def __init__(self, command: Sequence[str], client: str, folder: Path) -> None:
        self._output = tempfile.TemporaryFile(dir=folder)  # noqa: SIM115 - until `close`
        self.is_closed = False
        try:
            self._process = subprocess.Popen(  # noqa: S603 - no shell
                command,
                stdin=subprocess.DEVNULL,
                stdout=self._output,
                stderr=self._output,
                env={**os.environ, "PEERDISCO": client, "TMPDIR": str(folder)},
            )
        except OSError:
            self._output.close()
            raise

    def poll(self) -> tuple[int | None, bytes]:
        # Poll before reading, so that the output of a run that is reported as ended is complete.
        status = self._process.poll()
        return status, os.pread(self._output.fileno(), PRINTED_BYTES_MAX, 0)

    def close(self) -> None:
        self.is_closed = True
        self._process.terminate()  # on SIGTERM the command ends ssh and deletes its archives
        self._output.close()
