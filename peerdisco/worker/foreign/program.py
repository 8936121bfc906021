"""Runs the process of a worker in another language, reads its messages, and responds.

Its standard output and error are one pipe, which must carry nothing but frames.
"""

import fcntl
import os
import select
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress

from peerdisco.foreign.frames import BadFrame, FrameReader
from peerdisco.foreign.protocol import Conversation, WorkerError
from peerdisco.worker.foreign.user import WorkerUser
from peerdisco.worker.process.subprocesses import (
    OUTPUT_TAIL_BYTES,
    READ_BYTES,
    interpreter_problem,
    start_shell,
)

START_S = 30.0
"""Timeout for a worker to introduce itself."""
FRAME_S = 30.0
"""Timeout in the middle of a frame. Between frames there is none."""
EXIT_S = 5.0
"""Timeout for a worker to exit after it has closed its output."""
OUTPUT_TAIL_S = 2.0
"""How long further output is collected after an invalid frame, for the error message."""
RESPONSE_BYTES = 1 << 20
"""The pipe's capacity. A response must fit, since some workers read only once; one with a thousand
inputs takes a quarter of it."""
PAUSE_S = 0.5
"""Interval at which the task yields, so that it can report progress."""


class ForeignWorker:
    """The running process of a worker in another language.

    Args:
        command: A shell command, run in the current directory.
        environment: All environment variables of the program.
        user: Who runs it, if not the user of this process.
        own_group: Whether `end` also kills its children. On a node they end with the task anyway.
    """

    def __init__(
        self,
        command: str,
        environment: Mapping[str, str],
        user: WorkerUser | None = None,
        *,
        own_group: bool = False,
    ) -> None:
        self._process = start_shell(
            f"exec {command}", environment, stderr=subprocess.STDOUT, user=user, own_group=own_group
        )
        self._command = command
        self._own_group = own_group
        self._frames = FrameReader()
        assert self._process.stdin
        os.set_blocking(self._process.stdin.fileno(), False)
        if sys.platform == "linux":
            with suppress(OSError):  # the user may have used up its share of such memory
                fcntl.fcntl(self._process.stdin, fcntl.F_SETPIPE_SZ, RESPONSE_BYTES)
        self._started = self._last_output = time.monotonic()

    def converse(self, conversation: Conversation) -> Iterator[None]:
        """Answer the worker's messages until the worker is done.

        This generator yields regularly, so that its caller can do other work.

        Raises WorkerError and WorkerFatal.
        """
        while not conversation.done:
            # A child of the worker may keep the output pipe open after the worker has exited.
            has_exited = self._process.poll() is not None
            data = self._read(PAUSE_S)
            if data is None and not has_exited:
                self._check_silence(introduced=bool(conversation.pid))
            elif not data:
                raise WorkerError(self._crash())
            else:
                self._take(data, conversation)
            yield

    def end(self) -> None:
        if self._own_group:
            with suppress(ProcessLookupError, PermissionError):  # the group is empty
                os.killpg(self._process.pid, signal.SIGKILL)
        self._process.kill()
        self._process.wait()
        for pipe in (self._process.stdin, self._process.stdout):
            assert pipe
            pipe.close()

    def _take(self, data: bytes, conversation: Conversation) -> None:
        self._frames.feed(data)
        try:
            while not conversation.done and (frame := self._frames.next()) is not None:
                response = conversation.respond(frame)
                if delay_s := conversation.delay_s(frame, time.monotonic()):
                    time.sleep(delay_s)  # noqa: TID251 - a task process has no event loop
                self.send(response)
        except BadFrame as error:
            text = self._output_tail()
            message = f"{error}. Last words: {text}" if text else str(error)
            raise WorkerError(self._start_problem() or message) from None

    def send(self, response: bytes) -> None:
        """Send a response to the worker, in a single write if the pipe has enough space.

        Third-party workers rely on receiving each response in one piece.
        """
        assert self._process.stdin
        while response:
            if not select.select([], [self._process.stdin], [], FRAME_S)[1]:
                raise WorkerError("Worker is behaving badly: it sends messages and ignores replies")
            try:
                response = response[self._process.stdin.write(response) or 0 :]
            except BrokenPipeError:  # the next read reports the worker's exit
                return

    def _read(self, timeout_s: float) -> bytes | None:
        """Read the program's next output.

        Return empty bytes at its end, and None after the timeout.
        """
        assert self._process.stdout
        if not select.select([self._process.stdout], [], [], timeout_s)[0]:
            return None
        self._last_output = time.monotonic()
        return os.read(self._process.stdout.fileno(), READ_BYTES)

    def _check_silence(self, *, introduced: bool) -> None:
        now = time.monotonic()
        if self._frames.has_partial_frame and now - self._last_output > FRAME_S:
            raise WorkerError(
                f"Worker stuck in the middle of a message: frame {self._frames.count + 1} is "
                f"incomplete after {FRAME_S:.0f} seconds"
            )
        if not introduced and now - self._started > START_S:
            raise WorkerError(f"Worker did not send its PID in {START_S:.0f} seconds")

    def _crash(self) -> str:
        words = self._frames.rest()[-OUTPUT_TAIL_BYTES:].decode(errors="backslashreplace").strip()
        try:
            crash = f"Worker crashed! (exit code: {self._process.wait(EXIT_S)})"
        except subprocess.TimeoutExpired:
            crash = "Worker closed its output before it was done"
        return self._start_problem() or (f"{crash} Last words: {words}" if words else crash)

    def _start_problem(self) -> str:
        """Return the reason why the shell could not start the program, or an empty string."""
        if self._frames.count:
            return ""
        words = shlex.shlex(self._command, posix=True)
        words.whitespace_split = True
        words.commenters = ""
        problem = interpreter_problem(next(words, ""))
        return problem and f"Worker cannot start: {problem}"

    def _output_tail(self) -> str:
        """Collect the program's output from the start of an invalid frame, for an error message."""
        end = time.monotonic() + OUTPUT_TAIL_S
        text = self._frames.rest()
        while (left := end - time.monotonic()) > 0 and len(text) < OUTPUT_TAIL_BYTES:
            if not (more := self._read(left)):
                break
            text += more
        return text[:OUTPUT_TAIL_BYTES].decode(errors="backslashreplace").strip()
