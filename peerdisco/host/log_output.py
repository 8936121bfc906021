"""Writes the daemon's log from a thread, so that a reader that stalls cannot freeze the node.

The descriptor stays in blocking mode, because other processes share that mode.
"""

import logging
import os
import select
import threading
from collections import deque
from itertools import accumulate, islice, takewhile
from typing import TextIO

QUEUED_BYTES_MAX = 1 << 20
"""While this many bytes wait for the reader, further lines are dropped."""
STALL_S = 1.0
"""How long the node waits for the reader when it prints its banner, and when it exits."""


def is_writable(stream: TextIO) -> bool:
    """Return True if a short message can be written to a stream. This waits up to STALL_S."""
    try:
        return bool(select.select([], [stream], [], STALL_S)[1])
    except OSError, ValueError:  # The stream has no descriptor.
        return True


class QueuedHandler(logging.Handler):
    """A log handler that never waits for its stream, and counts the lines that it drops."""

    def __init__(self, stream: TextIO) -> None:
        super().__init__()
        self.dropped_lines = 0
        self._reported_lines = 0
        self._stream = stream
        self._queue: deque[bytes] = deque()
        self._queued_bytes = 0
        self._changed = threading.Condition()
        self._writer: threading.Thread | None = None

    def emit(self, record: logging.LogRecord) -> None:
        try:
            text = self.format(record)
        except Exception as error:  # `handleError` would write to the stream itself.
            text = self._format_warning(f"log_line_invalid logger={record.name} {error=}")
        with self._changed:
            if self._queued_bytes >= QUEUED_BYTES_MAX:
                self.dropped_lines += 1
                return
            if count := self.dropped_lines - self._reported_lines:
                self._reported_lines = self.dropped_lines
                text = f"{self._format_warning(f'log_lines_dropped {count=}')}\n{text}"
            self._queue.append(f"{text}\n".encode(self._stream.encoding, "backslashreplace"))
            self._queued_bytes += len(self._queue[-1])
            self._changed.notify_all()
            if self._writer is None:
                self._writer = threading.Thread(target=self._write_lines, name="log", daemon=True)
                self._writer.start()

    def flush(self) -> None:
        """Prepare the process's exit: wait for the queued lines, or else give up the stream.

        A stalled stream is redirected, because even the last error message would block on it.
        """
        with self._changed:
            is_written = self._changed.wait_for(lambda: not self._queue, STALL_S)
        if not (is_written and is_writable(self._stream)):
            with open(os.devnull, "wb") as nowhere:
                os.dup2(nowhere.fileno(), self._stream.fileno())

    def _format_warning(self, message: str) -> str:
        return self.format(logging.LogRecord(__name__, logging.WARNING, "", 0, message, (), None))

    def _write_lines(self) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._queue)
                lines = list(islice(self._queue, self._count_batch()))
            data = b"".join(lines)
            is_written = self._write(data)
            with self._changed:
                for _ in lines:
                    self._queue.popleft()
                self._queued_bytes -= len(data)
                self.dropped_lines += 0 if is_written else len(lines)
                self._changed.notify_all()

    def _count_batch(self) -> int:
        """Count the lines of the next write, which other writers of a pipe cannot interrupt."""
        sizes = accumulate(map(len, self._queue))
        return max(1, len(list(takewhile(lambda size: size <= select.PIPE_BUF, sizes))))

    def _write(self, data: bytes) -> bool:
        """Write all of `data`. Return False if the reader has gone, or the disk is full."""
        while data:
            try:
                data = data[os.write(self._stream.fileno(), data) :]
            except BlockingIOError:  # The node's parent has chosen non-blocking mode.
                is_writable(self._stream)
            except OSError, ValueError:
                return False
        return True
