"""An embedded node stops with its program and leaves nothing behind."""

import os
import subprocess
import sys

import pytest

from peerdisco.client.resolve import is_node
from peerdisco.client.target import LOCAL

PROGRAM = """
import concurrent.futures.thread, sys, threading
{before}
from peerdisco import DDFS

files = DDFS()
files.push("t", __file__)
print(len(files.urls("t")))
"""


@pytest.mark.skipif(is_node(LOCAL), reason="needs this machine to run no node on port 8989")
@pytest.mark.parametrize("before", ["", "del threading._register_atexit"], ids=["", "fallback"])
def test_the_node_is_stopped_even_without_the_private_hook_of_python(tmp_path, before):
    """`embedded.py` uses a hook of `threading` that is not public."""
    (tmp_path / "program.py").write_text(PROGRAM.format(before=before))
    environment = {k: v for k, v in os.environ.items() if not k.startswith("PEERDISCO")}
    done = subprocess.run(
        [sys.executable, str(tmp_path / "program.py")],
        capture_output=True,
        env={**environment, "TMPDIR": str(tmp_path), "HOME": str(tmp_path)},
        text=True,
        timeout=60,
        check=True,
    )
    assert done.stdout == "1\n"
    [line] = done.stderr.splitlines()
    assert "started an embedded node" in line
    assert ["program.py"] == [entry.name for entry in tmp_path.iterdir()]
