"""The rules of jobs over items accept a good history, and name what is wrong with others."""

import pytest

from peerdisco_common.rest.jobs import DoneBatch, DoneBatches, JobState
from peerdisco_sim.rules.items import ItemRules
from peerdisco_sim.rules.jobs import JobRules

pytestmark = pytest.mark.quick

A, B = DoneBatch(first=2, count=2, url="blob:a"), DoneBatch(first=0, count=2, url="blob:b")
ACTIVE, READY, DEAD = JobState.ACTIVE, JobState.READY, JobState.DEAD


def judged(*pages, runs=(1, 1, 1, 1, 0), may_repeat=False, items=4):
    """The broken rules of a job that took four items and refused a fifth."""
    broken = []
    rules = ItemRules("job", lambda rule, _: broken.append(rule))
    rules.offered(4)
    rules.acknowledged()
    rules.offered(1)
    for after, batches, state in pages:
        more = {"next": after + len(batches), "state": state, "is_last": state.is_final}
        rules.shown(after, DoneBatches(items=items, batches=batches, **more))
    rules.refused()
    rules.ended(state, items, sum(one.count for one in rules.batches))
    rules.ran(runs, may_repeat=may_repeat)
    return broken


def test_clients_may_read_from_any_cursor_and_a_dead_job_may_lack_results():
    assert [] == judged((0, (A,), ACTIVE), (1, (), ACTIVE), (1, (B,), READY), (0, (A, B), READY))
    assert [] == judged((0, (A,), DEAD), runs=(0, 0, 2, 1, 0), may_repeat=True)


@pytest.mark.parametrize(
    ("rule", "pages", "more"),
    [
        ("J12 no result", [(0, (A,), READY)], {}),
        ("J12 two results", [(0, (A, B, DoneBatch(first=1, count=1)), READY)], {}),
        ("J12 items from nowhere", [(0, (A, B), READY)], {"items": 5}),
        ("J13 batch changed", [(0, (A,), ACTIVE), (0, (B,), DEAD)], {}),
        ("J13 batches vanished", [(0, (A, B), ACTIVE), (0, (A,), DEAD)], {}),
        ("J13 end changed", [(0, (A, B), READY), (2, (), DEAD)], {}),
        ("J13 end changed", [(0, (A,), DEAD), (1, (B,), DEAD)], {}),
        ("J14 item ran twice", [(0, (A, B), READY)], {"runs": (1, 2, 1, 1, 0)}),
        ("J14 refused item ran", [(0, (A, B), READY)], {"runs": (1,) * 5, "may_repeat": True}),
    ],
)
def test_a_wrong_history_breaks_its_rule(rule, pages, more):
    assert rule == judged(*pages, **more)[0]


@pytest.mark.parametrize(("backups", "expected"), [(True, []), (False, ["J8 too many copies"])])
def test_a_job_without_backups_runs_one_copy_of_a_task(backups, expected):
    broken = []
    rules = JobRules(lambda rule, *_: broken.append(rule))
    rules.submitted("job", exact=True, backups=backups)
    for attempt in (1, 2):
        rules.assigned("job", attempt, (0, 0), f"n{attempt}", 0.0, backup=attempt > 1)
    assert expected == broken
