"""Programs that run several times with `cache`, each time in a new process."""

import dataclasses
import os
import subprocess
import sys

import pytest

from peerdisco import Job

PROGRAM = """
import collections, dataclasses, enum, sys
from peerdisco import Job, JobError

def main(calls, way, *inputs):
    class Size(enum.Enum):
        SHORT, LONG = 1, 2

    @dataclasses.dataclass(frozen=True)
    class Word:
        text: str
        size: Size

        def weight(self):
            return 1

    def words(line, params):
        with open(calls, "a") as file:
            print(line.strip(), file=file)
        for text in line.split():
            yield Word(text, Size.SHORT if text in {"a", "b", "c"} else Size.LONG), 1

    def count(records, params):
        counts = collections.Counter()
        for word, n in records:
            assert type(word) is Word
            counts[word] += n * word.weight()
        return counts.items()

    options = {"cache": True} if way == "cache" else {"resume": way or None}
    job = Job("words").run(input=inputs, map=words, reduce=count, partitions="auto", **options)
    try:
        counts = dict(job.result())
    except Exception:
        return print(job.name)
    print(counts[Word("a", Size.SHORT)], len(counts))

main(*sys.argv[1:])
"""


@pytest.fixture
def run(three, tmp_path):
    """Runs a program from a new folder; returns what it prints, and the lines that were mapped."""
    calls = tmp_path / "calls"

    def run_program(text, way, *lines):
        calls.write_text("")
        seed = str(len(os.listdir(tmp_path)))
        (tmp_path / seed).mkdir()
        (tmp_path / seed / "program.py").write_text(text)
        inputs = [f"raw://{line}" for line in lines]
        command = [sys.executable, tmp_path / seed / "program.py", calls, way, *inputs]
        environment = {**os.environ, "PEERDISCO": three[0].http, "PYTHONHASHSEED": seed}
        printed = subprocess.check_output(command, env=environment, text=True, timeout=60)
        return printed.strip(), set(calls.read_text().splitlines())

    return run_program


def test_only_new_inputs_run_and_cached_records_use_the_current_classes(run):
    assert ("2 2", {"a b", "a"}) == run(PROGRAM, "cache", "a b", "a")
    assert ("2 2", set()) == run("# moved\n" + PROGRAM, "cache", "a b", "a")
    assert ("3 3", {"long a"}) == run(PROGRAM, "cache", "long a", "a b", "a")
    doubled = PROGRAM.replace("n * word", "2 * n * word")
    assert ("4 2", set()) == run(doubled, "cache", "a b", "a")
    assert ("6 2", {"a b", "a"}) == run(
        PROGRAM.replace("return 1", "return 3"), "cache", "a b", "a"
    )


def test_resumed_records_have_the_mended_methods(run):
    failed, _ = run(PROGRAM.replace("return 1", "return 1 / 0"), "", "a b", "a")
    assert ("3 2", {"b a"}) == run(PROGRAM, failed, "a b", "a", "b a")


DISCO_PROGRAM = """
import sys
from peerdisco.disco.core import Job, result_iterator

class Lines(Job):
    def map(self, line, params):
        with open(params, "a") as file:
            print("mapped", file=file)
        yield "line", 1

job = Lines().run(input=sys.argv[3:], params=sys.argv[1], cache=True)
print(len(list(result_iterator(job.wait()))))
"""


@pytest.mark.ci
def test_a_program_for_disco_may_use_the_cache(run):
    assert ("1", {"mapped"}) == run(DISCO_PROGRAM, "cache", "a")
    assert ("1", set()) == run(DISCO_PROGRAM, "cache", "a")


@pytest.mark.ci
def test_the_command_line_and_a_rerun_use_the_cache(three, cluster, peerdisco, tmp_path):
    calls, program, peer = tmp_path / "calls", tmp_path / "lines.py", three[0].http
    program.write_text(f"def map(line, params): yield line, open({str(calls)!r}, 'a').write('x')")
    refused = peerdisco("job", "submit", str(program), "--cache", "raw://a", peer=peer, code=2)
    assert "put --cache last" in refused.stderr
    for _ in range(2):
        name = peerdisco("job", "submit", str(program), "raw://a", "--cache", peer=peer).stdout
        first = list(Job(name.strip(), cluster).result())
    again = Job(cluster.rerun(name.strip()), cluster)
    assert (first, "x") == (list(again.result()), calls.read_text())


def test_a_class_that_is_defined_again_in_one_process_gets_the_cached_results(cluster):
    def counted():
        kind = dataclasses.make_dataclass("Line", ["text"], frozen=True)
        job = Job("again", cluster).run(
            input=["raw://a"], map=lambda line, params: [(kind(line[0]), 1)], cache=True
        )
        return kind, dict(job.result()), job.status().stages[0].reused

    for (kind, counts, reused), expected in zip([counted(), counted()], [0, 1], strict=True):
        assert ({kind("a"): 1}, expected) == (counts, reused)
