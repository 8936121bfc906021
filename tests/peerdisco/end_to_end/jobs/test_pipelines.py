"""Pipelines, temporary results and what else Disco's workers offered, on three real nodes."""

import os
import re
import shutil
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from peerdisco import DDFS, Job, JobError, NotFound, Stage, result_iterator
from peerdisco.functions import Params, get, put, sum_combiner, sum_reduce, this_host, this_name
from peerdisco.spec.messages.stage_messages import Grouping

ROOT = Path(__file__).parents[4]
TEXT = "the cat and the dog\nand the bird\n" * 50
COUNTS = {"the": 150, "cat": 50, "and": 100, "dog": 50, "bird": 50}
WAIT_S = 60


@pytest.fixture
def text(tmp_path):
    (tmp_path / "text").write_text(TEXT)
    return str(tmp_path / "text")


def results(job):
    return dict(result_iterator(job.wait(timeout=WAIT_S)))


def events(job):
    return [text for _, (_, _, text) in job.events()]


def words(line, params):
    for word in line.split():
        yield word, 1


def test_the_pipeline_example_in_the_docs_works(three, tmp_path):
    source = re.findall(
        r"```python\n(.*?)```", (ROOT / "docs/pipelines.md").read_text(), re.DOTALL
    )[0]
    (tmp_path / "example.py").write_text(source)
    done = subprocess.run(
        [sys.executable, str(tmp_path / "example.py")],
        capture_output=True,
        cwd=ROOT,
        env={**os.environ, "PEERDISCO": three[0].http},
        text=True,
        timeout=WAIT_S,
        check=True,
    )
    best: dict[str, tuple[int, str]] = {}
    for word, number in Counter((ROOT / "README.md").read_text().lower().split()).items():
        best[word[0]] = max(best.get(word[0], (0, "")), (number, word))
    expected = [f"{letter} {number} {word}" for letter, (number, word) in sorted(best.items())]
    assert expected == done.stdout.splitlines()


def spread(interface, state, label, lines):
    for line in lines:
        for word in line.split():
            interface.output(len(word) % 3).add(word, 1)


def add_up(interface, state, label, records):
    totals: Counter[str] = Counter()
    for word, count in records:
        totals[word] += count
    for word, count in totals.items():
        interface.output(label).add(word, count)


@pytest.mark.parametrize("grouping", ["split", "group_node", "group_node_label"])
def test_every_grouping_gives_every_record_to_one_task(cluster, text, grouping):
    DDFS(cluster).chunk(f"groupings:{grouping}", [text] * 6)
    pipeline = [
        ("split", Stage("spread", process=spread)),
        (grouping, Stage("middle", process=add_up, combine=True)),
        ("group_all", Stage("last", process=add_up, combine=True, sort=True)),
    ]
    job = Job("groupings", cluster).run(input=[f"groupings:{grouping}"], pipeline=pipeline)
    found: Counter[str] = Counter()
    for word, count in result_iterator(job.wait(timeout=WAIT_S)):
        found[word] += count
    assert {word: 6 * count for word, count in COUNTS.items()} == found
    assert ["spread", "middle", "last"] == [stage.name for stage in job.status().stages]


def wait_for_the_second_stage(interface, state, label, lines):
    """Ends when the other stage has seen the first output; without overlap it would not."""
    import time
    from pathlib import Path

    for line in lines:
        name, _, folder = line.partition(" ")
        interface.output(0).add(name, folder)
        while name == "slow" and not (Path(folder) / "seen").exists():
            time.sleep(0.05)


def tell(interface, state, label, records):
    from pathlib import Path

    for name, folder in records:
        (Path(folder) / "seen").touch()
        interface.output(0).add(name, 1)


@pytest.mark.parametrize("grouping", Grouping)
def test_concurrent_stages_overlap(cluster, tmp_path, grouping):
    job = Job("overlap", cluster).run(
        input=[f"raw://{name}%20{tmp_path}" for name in ("fast", "slow")],
        pipeline=[
            ("split", Stage("first", process=wait_for_the_second_stage)),
            (grouping, Stage("second", process=tell), True),
        ],
    )
    assert {"fast": 1, "slow": 1} == results(job)


def again(entry, params):
    yield entry


def test_temporary_results_are_read_by_the_next_job_and_by_programs(cluster, text):
    first = Job("first", cluster).run(
        input=[text], map=words, reduce=sum_reduce, partitions=2, temporary=True
    )
    urls = first.wait(timeout=WAIT_S)
    assert all(url.startswith("job://") for replicas in urls for url in replicas)
    assert COUNTS == dict(result_iterator(urls))
    second = Job("second", cluster).run(input=urls, map=again, reduce=sum_reduce)
    assert COUNTS == results(second)
    assert "ready" == first.jobinfo()["active"]
    first.purge()
    with pytest.raises(NotFound):
        first.status()


def delete_segments(nodes, job):
    for node in nodes:
        shutil.rmtree(node.root / "segments" / job.name, ignore_errors=True)


def test_temporary_results_that_vanish_from_a_disk_are_made_again(three, cluster, text):
    job = Job("vanish", cluster).run(input=[text], map=words, reduce=sum_reduce, temporary=True)
    urls = job.wait(timeout=WAIT_S)
    for read in (
        lambda: dict(result_iterator(urls)),
        lambda: results(Job("reader", cluster).run(input=urls, map=again, reduce=sum_reduce)),
    ):
        delete_segments(three, job)
        assert COUNTS == read()
    job.purge()


def test_tasks_can_store_side_results_and_read_task_information(cluster, text, three):
    def note(line, params):
        params.lines = getattr(params, "lines", 0) + 1
        put("lines", b"%d" % params.lines)
        put(f"on:{this_host()}", this_name().encode())
        return ()

    job = Job("side", cluster).run(input=[text], map=note)
    job.wait(timeout=WAIT_S)
    assert b"100" == job.oob_get("lines")
    (place,) = (key for key in job.oob_list() if key.startswith("on:"))
    assert place.removeprefix("on:") in [member.name for member in cluster.members()]
    assert job.name.encode() == job.oob_get(place)
    with pytest.raises(NotFound, match="no side result 'other'"):
        job.oob_get("other")


@pytest.mark.ci
def test_a_later_stage_reads_side_results(cluster, text):
    def note(line, params):
        put("last", line.encode())
        yield line, 1

    def read(records, params):
        put("own", b"mine")
        yield "found", (get("last"), get("own"), get("none"), sum(1 for _ in records))

    job = Job("read", cluster).run(input=[text], map=note, reduce=read)
    assert {"found": (b"and the bird\n", b"mine", None, 100)} == results(job)


def test_names_that_disco_gave_to_functions_need_no_import(cluster):
    source = (
        "def map(line, params):\n    put('host', Task.host.encode())\n    yield this_name(), 1\n"
    )
    space: dict[str, object] = {"__name__": "__main__"}
    exec(source, space)
    job = Job("bare", cluster).run(input=["raw://x"], map=space["map"])
    assert {job.name: 1} == results(job)
    assert job.oob_get("host")


def test_a_profile_names_the_functions_of_the_job(cluster, text, capsys):
    job = Job("profiled", cluster).run(input=[text], map=words, reduce=sum_reduce, profile=True)
    assert COUNTS == results(job)
    job.profile_stats().print_stats()
    told = capsys.readouterr().out
    assert "(words)" in told
    assert "(sum_reduce)" in told
    job.profile_stats("map").print_stats()
    assert "(sum_reduce)" not in capsys.readouterr().out


@pytest.mark.ci
def test_required_files_are_in_the_working_directory(cluster, tmp_path):
    (tmp_path / "extra.txt").write_text("content")
    (tmp_path / "shipped.py").write_text("NUMBER = 7\n")

    def read(line, params):
        import importlib
        from pathlib import Path

        yield Path("lib/extra.txt").read_text(), importlib.import_module("shipped").NUMBER

    files = [str(tmp_path / "extra.txt"), str(tmp_path / "shipped.py")]
    job = Job("files", cluster).run(input=["raw://x"], map=read, required_files=files)
    assert {"content": 7} == results(job)


def test_options_without_effect_cause_warnings(cluster, text):
    job = Job("idle", cluster).run(input=[text], map=words, sort=True, params=Params())
    job.wait(timeout=WAIT_S)
    assert "WARNING: sort has no effect: the job has no reduce function" in events(job)
    job = Job("idle", cluster).run(
        input=[text], reduce=lambda records, params: (), combiner=sum_combiner
    )
    job.wait(timeout=WAIT_S)
    assert "WARNING: combiner has no effect: the job has no map function" in events(job)


@pytest.mark.ci
def test_another_job_goes_on_from_the_finished_stages_of_a_dead_one(cluster, text):
    def broken(records, params):
        raise ValueError("a slip of the pen")

    job = Job("slip", cluster).run(input=[text], map=words, reduce=broken, partitions=2)
    with pytest.raises(JobError, match="a slip of the pen"):
        job.wait(timeout=WAIT_S)
    urls = job.stageresults("map")
    with pytest.raises(NotFound, match="not finished"):
        job.stageresults("reduce")
    mended = Job("continued", cluster).run(input=urls, reduce=sum_reduce)
    assert COUNTS == results(mended)
    job.purge()


@pytest.mark.ci
def test_a_pipeline_finds_the_labels_of_temporary_results(cluster):
    def write(interface, state, label, records):
        for text in records:
            for word in text.split():
                interface.output(len(word)).add(word, None)

    def gather(interface, state, label, records):
        interface.output(0).add(label, sorted(word for word, _ in records))

    first = Job("lengths", cluster).run(
        input=["raw://a bb", "raw://cc d"],
        pipeline=[("split", Stage(process=write))],
        temporary=True,
    )
    second = Job("gathered", cluster).run(
        input=first.wait(timeout=WAIT_S),
        pipeline=[("group_label", Stage(process=gather, combine=True))],
    )
    assert {1: ["a", "d"], 2: ["bb", "cc"]} == results(second)
    first.purge()


def test_an_output_that_two_inputs_name_on_different_nodes_is_read_twice(cluster, text):
    job = Job("kept", cluster).run(input=[text], map=words, reduce=sum_reduce, temporary=True)
    [[url]] = job.wait(timeout=WAIT_S)
    moved = re.sub("@[^/]+/", "@elsewhere/", url, count=1)
    doubled = Job("doubled", cluster).run(input=[url, moved], reduce=sum_reduce)
    assert {word: 2 * count for word, count in COUNTS.items()} == results(doubled)
    job.purge()
