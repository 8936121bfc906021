"""`docs/tutorial.md`, followed from top to bottom in one shell, prints what it shows.

Only its ports are replaced, by free ones. A block of Python is saved under the name in its first
line. A block of text is the standard output of the commands before it, or their standard error if
they fail.
"""

import contextlib
import os
import re
import signal
import subprocess
import sys
import time
import urllib.request
from pathlib import Path

import pytest

from peerdisco.host.free_ports import free_ports
from tests.examples.conftest import TIMEOUT_S

pytestmark = pytest.mark.ci

TUTORIAL = Path(__file__).parents[2] / "docs/tutorial.md"
ADDRESS = re.compile(r"127\.0\.0\.1:\d+")
STEP = re.compile(
    r"^```(?P<language>\w+)\n(?P<code>.*?)^```\n(?:\n```text\n(?P<shown>.*?)^```)?"
    r"|^\| <(?P<url>http[^>]*)> \|(?P<found>.*?)\|$",
    re.DOTALL | re.MULTILINE,
)
REPEATED = "peerdisco status\n"
"""The reader repeats this command until it prints what the tutorial shows."""


@pytest.mark.slow
def test_the_tutorial_prints_what_it_shows(shell, tmp_path):
    pytest.importorskip("duckdb")
    steps = list(STEP.finditer(with_free_ports(TUTORIAL.read_text(encoding="utf-8"))))
    assert {"sh", "python", None} == {step["language"] for step in steps}
    for step in steps:
        if step["url"]:
            page = visible_text(step["url"])
            assert [] == [name for name in step["found"].split("`")[1::2] if name not in page]
        elif step["language"] == "python":
            name = step["code"].partition("\n")[0].removeprefix("# ")
            (tmp_path / name).write_text(step["code"], encoding="utf-8")
        else:
            check(shell, step["code"], step["shown"] or "")


def check(shell, commands, shown):
    pattern = re.compile(".*".join(map(re.escape, shown.split("..."))), re.DOTALL)
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        status, output, errors = shell(commands)
        if pattern.fullmatch(errors if status and shown else output) and (shown or not status):
            return
        assert commands == REPEATED, f"{commands}ended with {status}:\n{output}{errors}"
        assert time.monotonic() < deadline, output + errors
        time.sleep(0.5)


def with_free_ports(text):
    addresses = sorted(set(ADDRESS.findall(text)))
    ports = dict(zip(addresses, free_ports("127.0.0.1", len(addresses)), strict=True))
    return ADDRESS.sub(lambda address: f"127.0.0.1:{ports[address[0]]}", text)


def visible_text(url):
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with direct.open(url, timeout=TIMEOUT_S) as response:
        return re.sub(r"<[^>]*>", " ", response.read().decode())


@pytest.fixture
def shell(tmp_path):
    """Runs commands in one shell; returns their status, standard output and standard error."""
    environment = {
        **{name: value for name, value in os.environ.items() if name != "PEERDISCO_SHOW"},
        "PATH": os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]]),
        "PEERDISCO": ":embedded:",  # or the first job would use a node that this machine has
    }
    with subprocess.Popen(
        ["/bin/sh"],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        cwd=tmp_path,
        env=environment,
        encoding="utf-8",
        start_new_session=True,
    ) as process:

        def run(commands):
            print(f"{{\n{commands}}} < /dev/null > .out 2> .err; echo $?", file=process.stdin)
            process.stdin.flush()
            status = int(process.stdout.readline())
            return status, *((tmp_path / name).read_text("utf-8") for name in (".out", ".err"))

        try:
            yield run
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
