"""A program that gevent has patched can run jobs on an embedded node."""

import os
import subprocess
import sys

import pytest

pytest.importorskip("duckdb")
pytest.importorskip("gevent")

PROGRAM = """
from gevent import monkey
monkey.patch_all()
from peerdisco import from_items
print([from_items(range(size)).map(str).count(peer=":embedded:") for size in (1, 2, 3)])
"""


def test_the_workers_of_an_embedded_node_can_wait_for_their_inputs(tmp_path):
    environment = os.environ | {"HOME": str(tmp_path)}
    printed = subprocess.check_output([sys.executable, "-c", PROGRAM], env=environment, text=True)
    assert printed == "[1, 2, 3]\n"
