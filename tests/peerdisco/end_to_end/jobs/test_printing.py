"""The output of tasks is available while they run and afterwards."""

import os
import time

import pytest

from peerdisco import Job


def map(line, params):  # noqa: A001 - Disco's name
    print(f"begin {line}")
    time.sleep(params)
    print(f"end {line}")
    yield line, 1


def gated(line, gate):
    print(f"begin {line}")
    while not os.path.exists(gate):
        time.sleep(0.02)
    print(f"end {line}")
    yield line, 1


def printed(job):
    texts = [text for _, (_, _, text) in job.events()]
    return [text.rpartition("] ")[2] for text in texts if text.startswith("MSG:")]


def test_printed_lines_are_events_at_once_and_survive_a_kill(cluster, until):
    job = Job("prints", cluster).run(input=["raw://a"], map=map, params=600)
    until(lambda: printed(job) == ["begin a"], "the line of a task that runs")
    job.kill()
    until(lambda: job.status().state == "dead", "the end of the job")
    assert ["begin a"] == printed(job)


def test_each_printed_line_is_one_event_in_order(cluster):
    job = Job("prints", cluster).run(input=["raw://a", "raw://b"], map=map, params=2.5)
    job.wait(timeout=60)
    lines = printed(job)
    assert ["begin a", "begin b", "end a", "end b"] == sorted(lines)
    assert all(lines.index(f"begin {one}") < lines.index(f"end {one}") for one in "ab")


@pytest.mark.slow
def test_printed_lines_survive_the_loss_of_their_node(nodes, connect_to, until, tmp_path):
    from peerdisco.demo.nodes import join_token_of

    first = nodes("first", "--slots", "1")
    others = [nodes(name, "--slots", "1", join=join_token_of(first)) for name in ("two", "three")]
    for node in (first, *others):
        node.wait_ready(3)
    by_name = {node.name: node for node in (first, *others)}
    gate = tmp_path / "gate"
    job = Job("prints", connect_to(first)).run(input=["raw://a"], map=gated, params=str(gate))
    until(lambda: printed(job) == ["begin a"], "the line of a task that runs")
    (attempt,) = job.status().attempts
    by_name[attempt.node].kill()
    gate.touch()
    survivor = next(node for node in by_name.values() if node.name != attempt.node)
    again = Job(job.name, connect_to(survivor))
    again.wait(timeout=60)
    assert ["begin a", "begin a", "end a"] == printed(again)
