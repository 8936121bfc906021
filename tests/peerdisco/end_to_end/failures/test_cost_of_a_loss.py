"""What the command line reports about a job that has lost a real node or an input."""

import time
import urllib.request
from pathlib import Path

import pytest

from peerdisco import Job, JobError
from tests.peerdisco.end_to_end.conftest import forked_daemons, wait_until


def emit(line, params):
    time.sleep(0.1)
    yield line, 1


def fail(pairs, params):
    raise ValueError("no")


def wait_for_gate(pairs, gate):
    while not Path(gate).exists():
        time.sleep(0.05)
    yield "pairs", len(list(pairs))


def test_the_cost_is_shown_and_ended_jobs_are_not(tmp_path, peerdisco, connect_to):
    gate = tmp_path / "gate"
    with forked_daemons(tmp_path, 3, ("--slots", "1")) as nodes:
        cluster = connect_to(nodes[0])
        wait_until(lambda: cluster.status().verdict.can_lose == 1, "a node may be lost")
        with pytest.raises(JobError):
            Job("ended", cluster).run(input=["raw://a"], map=emit, reduce=fail).wait()
        inputs = [f"raw://{number}" for number in range(30)]
        job = Job("active", cluster).run(
            input=inputs, map=emit, reduce=wait_for_gate, params=str(gate), partitions=6
        )
        wait_until(lambda: job.status().stages[1].running == 3, "every node reduces")
        nodes[2].kill()

        def read_warning():
            return " ".join(lack.what for lack in cluster.status().facts.lacking)

        wait_until(lambda: "job/active" in read_warning(), "the active job is named")
        assert "job/ended" not in read_warning()
        gate.touch()
        assert sum(count for _, count in job.result()) == 30
        (loss,) = job.status().losses
        shown = peerdisco("job", "show", job.name, peer=nodes[0].http).stdout
        with urllib.request.urlopen(f"http://{nodes[0].http}/jobs") as response:
            assert response.read().decode().count(">lost node-3</small>") == 1
    assert loss.reruns == loss.tasks > 1
    assert "Node node-3 was lost at" in shown
    assert f"{loss.tasks} finished tasks ran again." in shown


def fail_on_b(line, params):
    if line == "b":
        raise ValueError("no")
    yield line, 1


def test_a_job_that_has_skipped_an_input_is_shown_as_incomplete(three, peerdisco, connect_to):
    job = Job("skipping", connect_to(three[0]))
    job.run(input=["raw://a", "raw://b"], map=fail_on_b, max_failed_inputs=0.5, retries=0).wait()
    shown = peerdisco("job", "show", job.name, peer=three[0].http).stdout
    assert "The results are incomplete: the job skipped the input of 1 failed task," in shown
