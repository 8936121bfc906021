import textwrap
from types import SimpleNamespace

import pytest

import peerdisco

PREAMBLE = """\
import io, os, pathlib, signal, sys, time
import peerdisco

ddfs = peerdisco.DDFS()
folder = pathlib.Path(os.environ["TEST_FOLDER"])
is_restarted = (folder / "crashed").exists()

def crash_once():
    if not is_restarted:
        (folder / "crashed").touch()
        os.kill(os.getpid(), signal.SIGKILL)

def echo(line, params):
    yield line, params

def submit(params=None, **options):
    options = {"input": ["raw://a"], "map": echo, "params": params, **options}
    return peerdisco.Job("echo").run(**options)

"""


@pytest.fixture
def cluster(nodes):
    return peerdisco.connect(nodes[0].address)


@pytest.fixture
def start(cluster, tmp_path):
    """Start a program that has the definitions of `PREAMBLE`."""

    def start(source, *arguments, **options):
        program = tmp_path / "program.py"
        program.write_text(PREAMBLE + textwrap.dedent(source))
        env = {"TEST_FOLDER": str(tmp_path)}
        return peerdisco.run_program(program, arguments, peer=cluster, env=env, **options)

    return start


@pytest.fixture
def finish():
    """Wait for a run, and return its output and details."""

    def finish(run):
        printed = {"stdout": "", "stderr": ""}
        for stream, data in run.printed():
            printed[stream] += data.decode()
        details = run.details()
        return SimpleNamespace(
            **printed, status=details.exit_status, attempts=details.attempts, jobs=details.jobs
        )

    return finish
