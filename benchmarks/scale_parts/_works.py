"""Minimal workloads, which use only the client API."""

import time

from peerdisco.client import Job, result_iterator


def run_job(peers: str) -> float:
    """Run a trivial job, and return the seconds from its submission to its last record."""
    began = time.monotonic()
    job = Job("trivial", peer=peers).run(
        input=["raw://one two", "raw://two"],
        map=lambda line, params: [(word, 1) for word in line.split()],
        reduce=lambda pairs, params: [("words", sum(count for _, count in pairs))],
    )
    assert list(result_iterator(job.wait())) == [("words", 3)]
    return time.monotonic() - began


def run_tasks(peers: str, tasks: int) -> None:
    """Run a job with the given number of map tasks, which do nothing."""
    job = Job("noop", peer=peers).run(input=["raw://x"] * tasks, map=lambda entry, params: ())
    job.wait()
    [stage] = job.status().stages
    assert stage.done == tasks
