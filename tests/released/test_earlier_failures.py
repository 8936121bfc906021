"""What has failed before an upgrade and cannot be resumed after it: all say so, none offers it."""

import os
import subprocess
import sys
from urllib.request import ProxyHandler, build_opener

import pytest

from peerdisco import Job, JobError
from tests.released.nodes import ROOT, Node, environment

PROGRAM = """
import sys
import peerdisco

peer, kind, *resume = sys.argv[1:]
options = {"max_cores": 1, "retries": 0} | ({"resume": resume[0]} if resume else {})

def number(n):
    assert resume or n != 2
    return n

try:
    if kind == "query":
        rows = peerdisco.from_items([{"n": n} for n in range(3)], tasks=3, peer=peer)
        print(sum(one["n"] for one in rows.map(lambda r: {"n": number(r["n"])}).collect(**options)))
    else:
        inputs, count = [f"raw://{n}" for n in range(3)], lambda line, _: [(number(int(line)), 1)]
        print(sum(dict(peerdisco.Job("j", peer).run(input=inputs, map=count, **options).result())))
except AssertionError:
    assert not resume
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("release", "kind", "reason"),
    [
        ("0.3.0", "job", "before an upgrade"),
        ("0.4.0", "query", "planned by an older release"),
    ],
)
def test_resume_says_why_it_keeps_nothing(source_of, tmp_path, release, kind, reason):
    if kind == "query":
        pytest.importorskip("duckdb")
    released = source_of(release)
    (program := tmp_path / "program.py").write_text(PROGRAM)
    node = Node(tmp_path, "node", ("--slots", "1"))

    def python(source, *words):
        options = {"env": os.environ | environment(source), "cwd": tmp_path, "text": True}
        done = subprocess.run([sys.executable, *words], capture_output=True, check=False, **options)
        assert done.returncode == 0, done.stderr
        return done

    def show(source):
        return python(source, "-m", "peerdisco", "job", "show", "@", "--peer", node.http)

    try:
        node.run(released)
        node.wait_ready()
        python(released, program, node.http, kind)
        assert "--resume" in show(released).stdout
        node.run(ROOT)
        node.wait_ready()
        shown = show(ROOT)
        name = shown.stdout.split()[0]
        with pytest.raises(JobError) as waited:
            Job(name, node.http).wait(show=False)
        with build_opener(ProxyHandler({})).open(f"http://{node.http}/jobs/{name}") as response:
            page = response.read().decode()
        resumed = python(ROOT, program, node.http, kind, name)
    finally:
        node.stop()
    assert "--resume" not in shown.stdout + str(waited.value) + page
    assert reason in shown.stderr
    assert reason in resumed.stderr
    assert resumed.stdout == "3\n"
