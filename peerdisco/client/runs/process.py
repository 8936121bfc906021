"""`ProgramProcess`: the child process that executes the program of a run."""

import os
import selectors
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Sequence
from contextlib import ExitStack, suppress

import msgspec

from peerdisco.client.runs.fenced_log import Interrupted
from peerdisco.client.runs.output import FLUSH_S, OutputWriter
from peerdisco.client.steps.current import RUN_VARIABLE, Attempt
from peerdisco.client.steps.stopping import is_stopped, mark_stopped
from peerdisco.spec.reports.run_logs import STOP_GRACE_S
from peerdisco.worker.process.main_shim import PACK_VARIABLE

PIPE_BYTES = 1 << 16
DRAIN_S_MAX = 2.0
"""How long output is read after the program's exit, if one of its children keeps printing."""
SIGNALLED = 128
"""Shells report death by a signal as this status plus the signal's number."""
INTERRUPTING_SIGNALS = (getattr(signal, "SIGKILL", None), signal.SIGTERM)
"""A machine that shuts down may send these to the program before it stops the node.

Clients import this module to submit a run, and Windows has no SIGKILL.
"""
_START = "from peerdisco.client.runs.main import main; main()"


class ProgramProcess:
    """Executes a program once, stores its output, and passes SIGTERM on to it."""

    def __init__(self, attempt: Attempt, output: OutputWriter) -> None:
        self._attempt = attempt
        self._output = output
        self._process: subprocess.Popen[bytes]
        self._grace: threading.Timer | None = None
        self._interruption: Interrupted | None = None
        self._has_received_sigterm = False

    def run(self, command: Sequence[str]) -> int:
        """Run the program to its end, and return its exit status.

        Raises Interrupted if the attempt is stopped, although the program has not failed.
        """
        from peerdisco.worker.process.stacks import showing_program  # It cannot load on Windows.

        with ExitStack() as stack:
            stacks, their_stacks = os.pipe()
            stack.callback(os.close, stacks)
            stack.callback(os.close, their_stacks)
            self._process = stack.enter_context(self._start(command, their_stacks))
            stack.callback(self._kill)
            stack.enter_context(showing_program(self._process.pid, stacks))
            signal.signal(signal.SIGTERM, self._on_sigterm)
            stack.callback(signal.signal, signal.SIGTERM, signal.SIG_DFL)
            self._copy_output()
        status = self._process.returncode
        if self._grace is not None or is_stopped(self._attempt):
            self._end_stopped_attempt()
        if -status in INTERRUPTING_SIGNALS:
            self._output.flush()
            raise Interrupted(f"the program was stopped by {signal.Signals(-status).name}")
        return status if status >= 0 else SIGNALLED - status

    def _start(self, command: Sequence[str], stacks: int) -> subprocess.Popen[bytes]:
        # The program is an ordinary client, so its jobs must not count as nested jobs of a task.
        environment = {name: value for name, value in os.environ.items() if name != PACK_VARIABLE}
        environment[RUN_VARIABLE] = msgspec.json.encode(self._attempt).decode()
        environment.setdefault("PYTHONIOENCODING", "utf-8")
        return subprocess.Popen(  # noqa: S603 - running the program is the purpose
            [sys.executable, "-u", "-P", "-c", _START, str(stacks), *command],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            cwd=self._attempt.folder,
            env=environment,
            pass_fds=[stacks],
        )

    def _on_sigterm(self, *_: object) -> None:
        self._has_received_sigterm = True
        self._stop()

    def _stop(self) -> None:
        """Send SIGTERM to the program, and kill it when its grace period is over."""
        if self._grace is not None:
            return
        self._grace = threading.Timer(STOP_GRACE_S, self._process.kill)
        self._grace.start()
        try:
            if mark_stopped(self._attempt):
                self._process.terminate()
        except OSError:
            self._process.kill()

    def _kill(self) -> None:
        self._process.kill()
        if self._grace is not None:
            self._grace.cancel()

    def _end_stopped_attempt(self) -> None:
        """Finish an attempt that was stopped, ignoring the program's exit status.

        The output that the program printed while it cleaned up is stored first.
        """
        # Nodes refuse the requests of a killed run. The log itself rejects a replaced attempt.
        del os.environ[RUN_VARIABLE]
        with suppress(Interrupted):
            self._output.flush()
        if self._has_received_sigterm:
            signal.raise_signal(signal.SIGTERM)  # The node waits for the end of this process.
        raise self._interruption or Interrupted("the program was stopped by SIGTERM")

    def _copy_output(self) -> None:
        process = self._process
        assert process.stdout is not None
        assert process.stderr is not None
        with selectors.DefaultSelector() as selector:
            selector.register(process.stdout, selectors.EVENT_READ)
            selector.register(process.stderr, selectors.EVENT_READ)

            def copy_available(wait_s: float) -> bool:
                ready = selector.select(wait_s)
                for pipe, _ in ready:
                    if data := os.read(pipe.fd, PIPE_BYTES):
                        self._output.write(data, is_stderr=pipe.fileobj is process.stderr)
                    else:
                        selector.unregister(pipe.fileobj)
                return bool(ready)

            while selector.get_map() and process.poll() is None:
                copy_available(FLUSH_S)
                self._flush_or_stop()
            process.wait()
            deadline = time.monotonic() + DRAIN_S_MAX
            while copy_available(0) and time.monotonic() < deadline:
                pass

    def _flush_or_stop(self) -> None:
        if is_stopped(self._attempt):
            self._stop()
            return
        try:
            self._output.flush_if_due()
        except Interrupted as error:
            self._interruption = error
            self._stop()
