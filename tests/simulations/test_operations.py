"""The fixed costs, as counts: a change that adds an operation to every job or task shows here."""

import pytest

from peerdisco_sim.measure import operations

SMALL_JOB = {
    "messages": 52.5,
    "own_calls": 10,
    "raft_entries": 1.2,
    "hand_overs": 40,
    "syncs": 30.5,
    "files": 7,
    "folders": 6.5,
    "processes": 1,
}
TASK = {
    "messages": 0.35,
    "own_calls": 0.04,
    "raft_entries": 0.04,
    "hand_overs": 0.18,
    "syncs": 0.15,
    "files": 0.01,
    "folders": 0.01,
    "processes": 0.025,
}


@pytest.mark.ci("of_small_job-limits0")
@pytest.mark.parametrize(
    ("count", "limits"), [(operations.of_small_job, SMALL_JOB), (operations.of_task, TASK)]
)
def test_small_work_causes_few_operations(count, limits):
    counts = count()
    assert counts.keys() == limits.keys()
    # The lower limit shows a kind that is no longer counted, or a limit that can be lowered.
    assert {kind: n for kind, n in counts.items() if not 0.5 < n / limits[kind] <= 1} == {}
