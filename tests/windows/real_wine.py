"""A Windows client under Wine gets the same results from a Linux node as a Linux client.

`make test-windows` runs this file. `WINDOWS` names the folder that `install` has filled.
`OTHER_PYTHON` may name another minor version of Python with peerdisco's libraries.
"""

import json
import os
import socket
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

from peerdisco.client.resolve import is_node

pytestmark = pytest.mark.timeout(600)

HERE = Path(__file__).parent
START_S_MAX = 60
COMMON = (
    *("tutorial", "jobs", "maps", "own_package", "datasets", "queries", "files", "backups"),
    *("commands", "runs", "offline_inline"),
)


@pytest.fixture(scope="module")
def peer(tmp_path_factory):
    with ExitStack() as stack:
        held = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(2)]
        listen, http = (one.getsockname() for one in held)
    address = f"127.0.0.1:{http[1]}"
    command = [sys.executable, "-m", "peerdisco", "--data", tmp_path_factory.mktemp("node")]
    command += ["--listen", f"127.0.0.1:{listen[1]}", "--http", address, "--slots", "2"]
    with subprocess.Popen(command) as node:
        try:
            deadline = time.monotonic() + START_S_MAX
            while not is_node(http):
                assert node.poll() is None
                assert time.monotonic() < deadline
                time.sleep(0.1)
            yield address
        finally:
            node.terminate()


def run_step(step, peer, *python):
    # From drive C:, a path such as /tmp does not lead to the node's folder of that name.
    with tempfile.TemporaryDirectory(dir=Path(os.environ["WINDOWS"], "prefix/drive_c")) as folder:
        done = subprocess.run(
            [*python, HERE / "steps.py", step],
            cwd=folder,
            env={**os.environ, "PEERDISCO": peer},
            input=b"",
            capture_output=True,
            check=False,
        )
    assert done.stdout, done.stderr.decode(errors="replace")
    outcome = json.loads(done.stdout.splitlines()[-1])
    assert not outcome["error"], outcome["error"]
    return outcome["results"]


@pytest.mark.parametrize("step", COMMON)
def test_windows_gets_the_results_of_linux(step, peer):
    expected = run_step(step, peer, sys.executable)
    assert expected
    assert expected == run_step(step, peer, HERE / "wine", "python")


@pytest.mark.parametrize(
    "step", ["windows_paths", "windows_spellings", "windows_interrupts", "offline_advice"]
)
def test_windows_specific_behaviour_works(step, peer):
    run_step(step, peer, HERE / "wine", "python")


@pytest.mark.skipif("OTHER_PYTHON" not in os.environ, reason="OTHER_PYTHON is not set")
def test_queries_do_not_need_the_python_of_the_node(peer):
    other = run_step("queries", peer, os.environ["OTHER_PYTHON"])
    assert run_step("queries", peer, sys.executable) == other
