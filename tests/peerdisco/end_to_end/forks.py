"""Runs `python -m peerdisco` in a fork of a process that has imported it already.

Imports are most of the time of a node's start, and of most commands. A fork is a process like any
other, with its own arguments, variables, folder and streams. But it shows neither what happens
before the imports nor a command line of its own, and all forks have one hash seed: tests of such
things start interpreters.
"""

import atexit
import contextlib
import functools
import gc
import importlib
import json
import os
import runpy
import signal
import socket
import subprocess
import sys
import threading
import time

COMMAND = [sys.executable, "-m", "peerdisco"]
OF_NODES = ("cli.start", "cli.settings", "node.startup.daemon")
OF_COMMANDS = ("cli.start", "cli.ddfs", "cli.job", "cli.map", "client.resolve", "client.job")
READ_AT_START = ("PYTHON", "LANG", "LC_", "TZ", "SSL_", "PEERDISCO_NATIVE")
"""Beginnings of the variables that come too late for a fork."""


def start(arguments, environment, stdout, stderr):
    """Like `Popen` with a pipe for the input; a new interpreter if the variables need one."""
    if _read_at_start(environment) != _USUAL:
        streams = {"stdin": subprocess.PIPE, "stdout": stdout, "stderr": stderr}
        return subprocess.Popen([*COMMAND, *arguments], env=environment, **streams)
    is_node = not arguments or arguments[0].startswith("--")
    parent = _parent(OF_NODES if is_node else OF_COMMANDS)
    return Fork(parent, arguments, environment, stdout, stderr)


def _read_at_start(environment):
    return {name: value for name, value in environment.items() if name.startswith(READ_AT_START)}


_USUAL = _read_at_start(os.environ)


class Fork:
    """What tests use of a `Popen`."""

    def __init__(self, parent, arguments, environment, stdout, stderr):
        self.args, self.returncode, self._parent = [*COMMAND, *arguments], None, parent
        theirs, ours = os.pipe()
        request = [list(map(os.fspath, arguments)), environment, os.getcwd()]
        self.pid = parent.ask(request, [theirs, stdout.fileno(), stderr.fileno()])
        os.close(theirs)
        self.stdin = open(ours, "wb")  # noqa: SIM115 - the caller closes it

    def poll(self):
        if self.returncode is None:
            self.returncode = self._parent.ask(self.pid)
        return self.returncode

    def wait(self, timeout=None):
        began = time.monotonic()
        while self.poll() is None:
            if timeout is not None and time.monotonic() > began + timeout:
                raise subprocess.TimeoutExpired(self.args, timeout)
            time.sleep(0.02)
        return self.returncode

    def send_signal(self, number):
        if self.poll() is None:
            os.kill(self.pid, number)

    def kill(self):
        self.send_signal(signal.SIGKILL)


class Parent:
    """The process that is forked. It ends with this one."""

    def __init__(self, modules):
        self._lock = threading.Lock()
        self._socket, theirs = socket.socketpair()
        usual = {k: v for k, v in os.environ.items() if not k.startswith(READ_AT_START)} | _USUAL
        with theirs:
            command = [sys.executable, __file__, *modules]
            self._process = subprocess.Popen(command, stdin=theirs, env=usual)
        atexit.register(self._close)

    def ask(self, request, streams=()):
        """For a command, the id of its process; for an id, the exit code if there is one."""
        with self._lock, self._socket.makefile("rw") as lines:
            socket.send_fds(self._socket, [b"?"], streams)
            print(json.dumps(request), file=lines, flush=True)
            return json.loads(lines.readline())

    def _close(self):
        self._socket.close()
        self._process.wait()


_parent = functools.cache(Parent)


def _serve():
    """Answer `Parent.ask`. Returns only in a fork, with its streams and its request."""
    tests = socket.socket(fileno=os.dup(0))
    with contextlib.suppress(ConnectionError), tests, tests.makefile("rw") as lines:
        while (received := socket.recv_fds(tests, 1, 3))[0]:
            streams, request = received[1], json.loads(lines.readline())
            if not streams:
                ended, status = os.waitpid(request, os.WNOHANG)
                answer = os.waitstatus_to_exitcode(status) if ended else None
            elif not (answer := os.fork()):
                return streams, *request
            for stream in streams:
                os.close(stream)
            print(json.dumps(answer), file=lines, flush=True)
    sys.exit()


def _become(streams, arguments, environment, folder):
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        os.dup2(streams[number], number)
        os.close(streams[number])
        mode, buffering = [("r", -1), ("w", -1), ("w", 1)][number]
        errors = getattr(sys, name).errors
        stream = open(number, mode, buffering, errors=errors, closefd=False)  # noqa: SIM115
        setattr(sys, name, stream)
        setattr(sys, f"__{name}__", stream)
    os.environ.clear()
    os.environ.update(environment)
    os.chdir(folder)
    sys.path[0], sys.argv[1:] = folder, arguments
    runpy.run_module("peerdisco", run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    sys.path[0] = os.getcwd()  # as with `-m`
    for module in sys.argv[1:]:
        importlib.import_module(f"peerdisco.{module}")
    gc.freeze()  # else each fork copies the pages that its collector visits
    _become(*_serve())
