"""A reader of standard error that stalls never blocks the node."""

import os
import subprocess
import sys
from contextlib import suppress

import pytest

pytestmark = pytest.mark.ci

FLOOD = """
import logging, sys, time
from peerdisco.host.logs import set_up_logging
log = set_up_logging("info")
for number in range(3000):
    logging.info("line %d %s", number, "x" * 1000)
print(log.count_dropped(), flush=True)
while log.handler._queue:
    time.sleep(0.01)
logging.info("last")
"""


@pytest.fixture
def full_pipe():
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    with suppress(BlockingIOError):
        while True:
            os.write(writer, b"\n" * 4096)
    os.set_blocking(writer, True)
    with open(reader, "rb") as reading, open(writer, "wb") as writing:
        yield reading, writing


@pytest.mark.parametrize("is_blocking", [True, False])
def test_lines_are_dropped_and_counted_until_the_reader_returns(full_pipe, is_blocking):
    reading, writing = full_pipe
    os.set_blocking(writing.fileno(), is_blocking)
    command = [sys.executable, "-c", FLOOD]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=writing) as process:
        writing.close()
        dropped = int(process.stdout.readline())
        *lines, gap, last = reading.read().decode().strip().splitlines()
    assert dropped > 0
    assert [int(line.split()[-2]) for line in lines] == list(range(3000 - dropped))
    assert gap.endswith(f"log_lines_dropped count={dropped}")
    assert last.endswith("last")


def test_a_node_that_cannot_start_exits_although_nothing_reads_its_error(full_pipe, tmp_path):
    _, writing = full_pipe
    options = ["--data", tmp_path / "data", "--join-file", tmp_path / "missing"]
    command = [sys.executable, "-m", "peerdisco", *options]
    assert subprocess.run(command, stdout=writing, stderr=writing, timeout=60).returncode
