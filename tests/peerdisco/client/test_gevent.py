"""A program that gevent has patched can run jobs on an embedded node."""

import os
import subprocess
import sys

import pytest

pytest.importorskip("duckdb")
pytest.importorskip("gevent")

pytestmark = pytest.mark.ci

PROGRAM = """
from gevent import monkey
monkey.patch_all()
import os
from peerdisco import PeerdiscoError, from_items
print([from_items(range(size)).map(str).count(peer=":embedded:") for size in (1, 2, 3)])
try:
    from_items([7]).map(os._exit).count(peer=":embedded:", retries=0)
except PeerdiscoError as error:
    print(error)
"""


def test_an_embedded_node_runs_tasks_and_notices_that_a_worker_exits(tmp_path):
    environment = os.environ | {"HOME": str(tmp_path)}
    printed = subprocess.check_output([sys.executable, "-c", PROGRAM], env=environment, text=True)
    counts, _, failure = printed.partition("\n")
    assert counts == "[1, 2, 3]"
    assert "exited with status 7" in failure
