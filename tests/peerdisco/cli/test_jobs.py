"""Commands about the tasks of a job, on a node that runs it."""

import json

import pytest

from peerdisco import jobpack
from peerdisco.client.names import unique_job_name
from peerdisco.messages import JobSpec
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec

pytestmark = pytest.mark.quick


def count(line, params):
    del params
    return [(line, 1)]


def test_the_tasks_of_a_job_are_listed_and_it_runs_again(whole_node, run_there):
    name = unique_job_name("listed")
    inputs = (("raw://a",), ("raw://bc",))
    spec = JobSpec(name, "me", (StageSpec("map", Grouping.SPLIT),), inputs, 1, jobpack.PYTHON)
    whole_node.do(whole_node.node.coordination.jobs.submit, jobpack.build(spec, {"map": count}))
    assert 0 == run_there("job", "wait", name).exit_code
    shown = run_there("job", "tasks", name, "map", "--limit", "1")
    assert ["0", "done", "raw://a", "1 B", "node-a"] == shown.stdout.split("\t")[:5]
    assert "2 tasks in total; continue with --first 1" in shown.stderr
    page = json.loads(run_there("job", "tasks", name, "--first", "1", "--json").stdout)
    assert [2] == [task["bytes_in"] for task in page["tasks"]]
    assert "no stage 'reduce': use map" in run_there("job", "tasks", name, "reduce").output
    again = run_there("job", "rerun", name).stdout.strip()
    assert again.startswith("listed@")
    assert 0 == run_there("job", "wait", again).exit_code
