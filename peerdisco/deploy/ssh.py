"""Connects to a host with the system's ssh, and calls the agent (`agent.py`) there.

The remote command only starts a Python. Everything else, including tokens, is sent on standard
input. ssh runs in batch mode and without a terminal, so nothing can ask for a password.
"""

import base64
import hashlib
import json
import os
import shlex
import shutil
import subprocess
import tempfile
import threading
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Any, NamedTuple

from peerdisco.deploy import agent
from peerdisco.errors import PeerdiscoError
from peerdisco.security.host_names import Host

CONNECT_TIMEOUT_S = 20
HELLO_TIMEOUT_S = 120.0
CALL_TIMEOUT_S = 3600.0
"""The timeout of an agent call, long enough to install over a slow connection."""
ERROR_LINES_MAX = 6
NO_PYTHON = 97
"""The exit status of the remote command if the host has no Python that can run the agent."""
SSH_FAILED = 255

_VERSION_CHECK = "import sys; assert sys.version_info >= (3, 9)"


class HostFailed(PeerdiscoError):
    """A step has failed on one host. The message says what to do."""


class UnknownKey(HostFailed):
    """ssh does not know the host's key."""


class HostKey(NamedTuple):
    """The key that a host presents, and its line for `known_hosts`."""

    kind: str
    fingerprint: str
    line: str


@dataclass(frozen=True, slots=True)
class Ssh:
    """Runs the system's ssh with the user's configuration. Methods raise HostFailed.

    Attributes:
        identity: The only private key file to log in with, or "" to use the configured keys.
        known_hosts: A file to use instead of the user's `known_hosts`, or "".
    """

    identity: str = ""
    known_hosts: str = ""

    def start(self, host: Host, command: str, errors: IO[bytes]) -> subprocess.Popen[bytes]:
        return self._start([*self._command_line(host), command], errors)

    def host_key(self, host: Host) -> HostKey:
        """Fetch the key that a host presents, without logging in or changing `known_hosts`."""
        with tempfile.TemporaryDirectory() as folder:
            file = Path(folder, "key")
            # Unlike ssh-keyscan, this follows aliases and jump hosts.
            self._run(
                host,
                *("-o", "StrictHostKeyChecking=accept-new"),
                *("-o", f"UserKnownHostsFile={_quote(str(file))}"),
                *("-o", "PreferredAuthentications=none"),
                *("-o", "ControlPath=none"),
            )
            lines = file.read_text().splitlines() if file.exists() else []
        if not lines:
            raise HostFailed(
                f"the key of {host.name}, or of a jump host before it, is unknown: log in once "
                "with ssh, and confirm the key"
            )
        _, kind, key, *_ = lines[0].split()
        digest = base64.b64encode(hashlib.sha256(base64.b64decode(key)).digest()).decode()
        return HostKey(kind, f"SHA256:{digest.rstrip('=')}", lines[0])

    def trust(self, host: Host, key: HostKey) -> None:
        """Append a host's key to the `known_hosts` file."""
        name = self.known_hosts or self.setting(host, "userknownhostsfile").split()[0]
        file = Path(name).expanduser()
        file.parent.mkdir(0o700, parents=True, exist_ok=True)
        lacks_newline = file.exists() and file.read_bytes()[-1:] not in (b"", b"\n")
        with file.open("a") as lines:
            lines.write("\n" * lacks_newline + key.line + "\n")

    def setting(self, host: Host, name: str) -> str:
        """Return the value of an ssh configuration option for a host, or "none" if unset."""
        pairs = (line.partition(" ") for line in self._run(host, "-G").splitlines())
        return next((value for key, _, value in pairs if key == name), "none")

    def _command_line(self, host: Host, *first: str) -> list[str]:
        """Build the command line for ssh.

        The options in `first` take precedence, because ssh uses the first value of each option.
        """
        options = [
            "BatchMode=yes",
            f"ConnectTimeout={CONNECT_TIMEOUT_S}",
            "ServerAliveInterval=15",
            "ServerAliveCountMax=4",
            "ForwardAgent=no",  # jobs could use a forwarded agent
            "ClearAllForwardings=yes",
            "RemoteCommand=none",
        ]
        if self.known_hosts:
            options += [f"UserKnownHostsFile={_quote(self.known_hosts)}"]
            options += ["StrictHostKeyChecking=yes"]
        if self.identity:
            options += [f"IdentityFile={_quote(self.identity)}", "IdentitiesOnly=yes"]
        words = [
            "ssh",
            "-T",
            "-x",
            *first,
            *(word for option in options for word in ("-o", option)),
        ]
        words += ["-l", host.user] if host.user else []
        words += ["-p", str(host.port)] if host.port else []
        return [*words, "--", host.name]

    def _run(self, host: Host, *first: str) -> str:
        with self._start(
            [*self._command_line(host, *first), "true"], subprocess.DEVNULL
        ) as process:
            try:
                return process.communicate(timeout=HELLO_TIMEOUT_S)[0].decode(errors="replace")
            except subprocess.TimeoutExpired:
                process.kill()
                raise HostFailed(f"{host.name} does not respond to ssh") from None

    def _start(self, words: list[str], errors: IO[bytes] | int) -> subprocess.Popen[bytes]:
        if shutil.which("ssh") is None:
            raise HostFailed("this machine has no ssh: install OpenSSH's client (openssh-client)")
        # Batch mode does not reach the ssh of a jump host. Without askpass or a terminal, it cannot
        # prompt either.
        variables = {**os.environ, "SSH_ASKPASS_REQUIRE": "never"}
        variables.pop("PEERDISCO", None)
        return subprocess.Popen(  # noqa: S603 - no shell, and the host's name is checked
            words,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=errors,
            env=variables,
            start_new_session=True,
        )


class SshSession:
    """A connection to the agent on one host. Methods raise HostFailed.

    Args:
        python: An interpreter that may run the agent if the host has no `python3`, or "".
    """

    def __init__(self, ssh: Ssh, host: Host, python: str = "") -> None:
        self._host = host
        self._errors = tempfile.TemporaryFile()  # noqa: SIM115 - until `close`
        try:
            self._process = ssh.start(host, _remote_command(python), self._errors)
        except BaseException:
            self._errors.close()
            raise

    def hello(self) -> None:
        """Send the agent's source to the host's waiting Python, and wait until it runs."""
        source = Path(agent.__file__).read_bytes()
        self._exchange(b"%d\n%b" % (len(source), source), None, HELLO_TIMEOUT_S)

    def call(self, name: str, archive: Path | None = None, /, **arguments: object) -> Any:
        """Call a method of `agent.HostAgent`, which may read an archive after its arguments."""
        if archive is not None:
            arguments["size"] = archive.stat().st_size
        return self._exchange(json.dumps([name, arguments]).encode() + b"\n", archive)

    def close(self) -> None:
        """End ssh. The agent on the host still finishes its current call."""
        self._process.kill()
        self._process.wait()
        for stream in (self._process.stdin, self._process.stdout, self._errors):
            assert stream is not None
            with suppress(OSError):
                stream.close()

    def _exchange(
        self, request: bytes, archive: Path | None, timeout_s: float = CALL_TIMEOUT_S
    ) -> Any:
        stdin = self._process.stdin
        stdout = self._process.stdout
        assert stdin is not None
        assert stdout is not None
        timer = threading.Timer(timeout_s, self._process.kill)
        timer.daemon = True
        timer.start()
        try:
            with suppress(BrokenPipeError):  # ssh's own message has the reason
                stdin.write(request)
                if archive is not None:
                    with archive.open("rb") as source:
                        shutil.copyfileobj(source, stdin)
                stdin.flush()
            for line in stdout:
                if line.startswith(agent.MARK):  # skip what login scripts print
                    error, result = json.loads(line.removeprefix(agent.MARK))
                    if error:
                        raise HostFailed(error)
                    return result
            raise self._failure(self._process.wait())
        finally:
            timer.cancel()

    def _failure(self, status: int) -> HostFailed:
        """Return the error that explains ssh's exit status and error output."""
        self._errors.seek(0)
        text = self._errors.read().decode(errors="replace").strip()
        name = self._host.name
        last_lines = "\n".join(text.splitlines()[-ERROR_LINES_MAX:]) or "no response"
        if status == NO_PYTHON:
            return HostFailed(
                f"{name} has no Python 3.9 or later to run the installation. Install one (`apt "
                "install python3` or `dnf install python3`), or name one with --python"
            )
        if status != SSH_FAILED:
            return HostFailed(f"the connection to {name} has ended: {last_lines}")
        if "HAS CHANGED" in text or "REVOKED" in text:
            return HostFailed(
                f"the key of {name} is not the one that ssh knows. Somebody may be intercepting "
                f"the connection; remove the old key only if you know why it changed.\n{last_lines}"
            )
        if "Host key verification failed" in text:
            return UnknownKey(last_lines)
        if "Permission denied" in text:
            return HostFailed(
                f"{last_lines}\nNo password is ever asked for: put your public key on {name} with "
                "ssh-copy-id, and add a key that has a passphrase to ssh-agent"
            )
        return HostFailed(f"ssh cannot reach {name}: {last_lines}")


def _remote_command(python: str) -> str:
    """Build the command that finds a Python interpreter for the agent, and starts it.

    It is written so that any login shell can pass it to `sh`.
    """
    names = ["/usr/bin/python3", "python3", *(f"python{minor}" for minor in agent.PYTHONS), python]
    script = (
        f"for p in {shlex.join(names)}; do "
        f'"$p" -I -c {shlex.quote(_VERSION_CHECK)} </dev/null >/dev/null 2>&1 && '
        f'exec "$p" -I -c {shlex.quote(agent.BOOT)}; done; exit {NO_PYTHON}'
    )
    return f"sh -c {shlex.quote(script)}"


def _quote(path: str) -> str:
    """Quote a path for use as the value of an ssh option."""
    return '"' + path.replace("\\", "\\\\").replace('"', '\\"').replace("%", "%%") + '"'
