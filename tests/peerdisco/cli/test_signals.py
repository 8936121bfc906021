"""Commands end when they are told to."""

import signal
import subprocess
import sys

import pytest

pytestmark = pytest.mark.ci

BLOCKED = """
import os, signal, threading
from peerdisco.cli.signals import exit_on_signals

def signalled():  # a signal that another thread gets does not interrupt the read
    reading.wait()
    signal.pthread_kill(threading.get_ident(), signal.SIGTERM)

reading = threading.Event()
threading.Thread(target=signalled, daemon=True).start()
try:
    with exit_on_signals():
        reading.set()
        os.read(os.pipe()[0], 1)
finally:
    print("cleaned up")
"""


def test_sigterm_ends_a_blocked_command_after_cleanup():
    command = [sys.executable, "-c", BLOCKED]
    done = subprocess.run(command, check=False, capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stdout) == (128 + signal.SIGTERM, "cleaned up\n"), done.stderr
