"""`OutputWriter`: stores the output that a run's program prints.

Lines that the program prints again after a restart are stored only once.
"""

import time
from itertools import groupby

from peerdisco.client.runs.fenced_log import FencedLog
from peerdisco.spec.reports import run_logs
from peerdisco.spec.reports.masking import Mask
from peerdisco.spec.reports.run_logs import OutputChunk
from peerdisco_common.codec import decode, encode

OUTPUT_BYTES_MAX = 64 << 20
TAIL_BYTES = 64 << 10
"""How much of the end of standard error is kept although the output has exceeded its limit."""
LINE_BYTES_MAX = 64 << 10
"""A longer line is stored in pieces."""
RECORD_BYTES_MAX = 1 << 20
FLUSH_S = 0.2
FLUSH_S_PER_RECORD = 0.002
"""The interval between records grows, so that a run that prints for days has a short log."""


class _Stream:
    """A line buffer for stdout or stderr that skips the output already logged before a restart."""

    def __init__(self, earlier: bytes) -> None:
        self._earlier = memoryview(earlier)
        self._partial_line = b""

    def take_new_lines(self, data: bytes) -> bytes:
        """Add `data` to the buffer, and return the complete lines that are not in the log yet.

        Passing empty `data` also flushes an incomplete last line.
        """
        pending = self._partial_line + data
        end = max(pending.rfind(b"\n"), pending.rfind(b"\r")) + 1
        if not data or len(pending) - end > LINE_BYTES_MAX:
            end = len(pending)
        self._partial_line = pending[end:]
        lines = Mask.current.apply(pending[:end])
        repeated = 0
        for line in lines.splitlines(keepends=True) if self._earlier else ():
            if self._earlier[: len(line)] != line:
                self._earlier = memoryview(b"")
                break
            self._earlier = self._earlier[len(line) :]
            repeated += len(line)
        return lines[repeated:]


class OutputWriter:
    """Appends a program's output to the run's log.

    All methods may raise Interrupted.

    Attributes:
        error_tail: The end of the program's standard error.
    """

    def __init__(self, log: FencedLog) -> None:
        self._log = log
        chunks = [chunk for data in log.records() for chunk in decode(data, list[OutputChunk])]
        stdout = b"".join(chunk.data for chunk in chunks if not chunk.is_stderr)
        stderr = b"".join(chunk.data for chunk in chunks if chunk.is_stderr)
        self._streams = {False: _Stream(stdout), True: _Stream(stderr)}
        self._total_bytes = self._flushed_bytes = len(stdout) + len(stderr)
        self._records = len(log.earlier)
        self._pending: list[OutputChunk] = []
        self._flush_at = 0.0
        self._omitted_errors = b""
        self.error_tail = stderr[-TAIL_BYTES:]

    def write(self, data: bytes, *, is_stderr: bool) -> None:
        """Buffer bytes that the program has printed."""
        lines = self._streams[is_stderr].take_new_lines(data)
        if not lines:
            return
        if is_stderr:
            self.error_tail = (self.error_tail + lines)[-TAIL_BYTES:]
        if self._total_bytes > OUTPUT_BYTES_MAX:
            if is_stderr:
                self._omitted_errors = (self._omitted_errors + lines)[-TAIL_BYTES:]
            return
        self._pending.append(OutputChunk(is_stderr, lines, _now()))
        self._total_bytes += len(lines)
        if self._total_bytes > OUTPUT_BYTES_MAX:
            self.note(
                f"the output exceeds {OUTPUT_BYTES_MAX >> 20} MiB. The rest is discarded, except "
                "for the end of standard error. Write large results to a tag."
            )

    def note(self, text: str) -> None:
        """Buffer a message from peerdisco itself."""
        line = Mask.current.apply(f"peerdisco: {text}\n".encode())
        self._pending.append(OutputChunk(True, line, _now()))

    def end_lines(self) -> None:
        """Buffer the program's last lines, even if they are incomplete."""
        for is_stderr in self._streams:
            self.write(b"", is_stderr=is_stderr)

    def flush_if_due(self) -> None:
        """Store the buffered output if it is large or has waited long enough."""
        is_large = self._total_bytes - self._flushed_bytes >= RECORD_BYTES_MAX
        if self._pending and (is_large or time.monotonic() >= self._flush_at):
            self.flush()

    def flush(self, *markers: str) -> None:
        """Append the buffered output to the run's log, followed by any marker entries."""
        groups = groupby(self._pending, lambda chunk: (chunk.is_stderr, chunk.time))
        merged = [
            OutputChunk(is_stderr, b"".join(chunk.data for chunk in chunks), second)
            for (is_stderr, second), chunks in groups
        ]
        self._log.append(encode(merged), *markers)
        self._pending.clear()
        self._flushed_bytes = self._total_bytes
        self._records += 1
        self._flush_at = time.monotonic() + FLUSH_S + FLUSH_S_PER_RECORD * self._records

    def close(self, status: int, *markers: str) -> None:
        """Store the remaining output, any marker entries and the program's exit status."""
        self.end_lines()
        if self._omitted_errors:
            self._pending.append(OutputChunk(True, self._omitted_errors, _now()))
        self.flush(*markers, f"{run_logs.EXIT}{status}")


def _now() -> int:
    return time.time_ns() // 10**9
