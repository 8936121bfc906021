"""A program that gevent has patched can run jobs on an embedded node."""

import os
import subprocess
import sys

import pytest

pytest.importorskip("gevent")

PROGRAM = """
from gevent import monkey
monkey.patch_all()
from peerdisco import Job, result_iterator
job = Job(peer=":embedded:").run(
    input=["raw://a", "raw://b"],
    map=lambda line, _: [(line, 1)],
    reduce=lambda pairs, _: pairs,
)
print(sorted(result_iterator(job.wait())))
"""


def test_the_workers_of_an_embedded_node_can_wait_for_their_inputs(tmp_path):
    environment = os.environ | {"HOME": str(tmp_path)}
    printed = subprocess.check_output([sys.executable, "-c", PROGRAM], env=environment, text=True)
    assert printed == "[('a', 1), ('b', 1)]\n"
