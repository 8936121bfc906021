"""The stored output of a run."""

import pytest

from peerdisco.client.runs import output
from peerdisco.client.runs.output import OutputWriter
from peerdisco.spec.reports.run_logs import OutputChunk
from peerdisco_common.codec import decode

pytestmark = pytest.mark.quick


class MemoryLog:
    def __init__(self):
        self.earlier = []

    def records(self):
        return iter(self.earlier)

    def append(self, record, *markers):
        self.earlier.append(record)

    def text(self, is_stderr):
        chunks = (chunk for data in self.earlier for chunk in decode(data, list[OutputChunk]))
        return b"".join(chunk.data for chunk in chunks if chunk.is_stderr == is_stderr)


def test_a_restart_skips_repeated_lines_until_the_first_difference():
    log = MemoryLog()
    for printed in (b"a\nat 10:00\nb\nunfinis", b"a\nat 10:05\nb\nc\n"):
        writer = OutputWriter(log)
        for byte in printed:
            writer.write(bytes([byte]), is_stderr=False)
        writer.flush()
    assert log.text(False) == b"a\nat 10:00\nb\nat 10:05\nb\nc\n"


def test_output_beyond_the_limit_is_reported_and_the_last_error_is_kept(monkeypatch):
    monkeypatch.setattr(output, "OUTPUT_BYTES_MAX", 10)
    log = MemoryLog()
    writer = OutputWriter(log)
    for _ in range(100):
        writer.write(b"line\n", is_stderr=False)
    writer.write(b"ValueError", is_stderr=True)
    writer.close(1)
    assert log.text(False) == b"line\n" * 3
    assert log.text(True).count(b"The rest is discarded") == 1
    assert log.text(True).endswith(b"ValueError")
