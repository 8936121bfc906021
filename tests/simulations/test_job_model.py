"""What clients see of one job: histories that one order explains, and histories that none does."""

import pytest

from peerdisco_sim.rules.job_model import (
    ACTIVE,
    DEAD,
    READY,
    UNKNOWN,
    Finish,
    GetStatus,
    JobModel,
    Kill,
    Purge,
    Submit,
)
from peerdisco_sim.rules.linearizability import NEVER, Linearizability, Operation, decide

pytestmark = pytest.mark.ci

SUBMITTED = Operation(0, 1, Submit())


def look(call, end, told):
    return Operation(call, end, GetStatus(), told)


def verdict(*operations):
    return decide([SUBMITTED, *operations], JobModel()).verdict


def test_normal_job_history_is_linearizable():
    whole = [
        look(0, 0.5, UNKNOWN),
        look(1, 2, ACTIVE),
        Operation(0, 5, Finish(READY)),
        look(5, 6, READY),
        Operation(6, 8, Kill()),
        Operation(6, 8, Purge()),
        look(6, 9, READY),
        look(9, 10, UNKNOWN),
    ]
    assert verdict(*whole) is Linearizability.LINEARIZABLE


def test_kill_of_a_finished_job_changes_nothing():
    race = [Operation(2, 6, Kill()), Operation(0, 5, Finish(READY))]
    assert verdict(*race, look(5, 6, ACTIVE), look(7, 8, READY)) is Linearizability.LINEARIZABLE
    assert verdict(*race, look(7, 8, DEAD)) is Linearizability.VIOLATION
    alone = (Operation(2, 6, Kill()), look(5, 6, ACTIVE), look(7, 8, DEAD))
    assert verdict(*alone) is Linearizability.LINEARIZABLE


def test_a_kill_without_an_answer_may_take_effect_late():
    lost = Operation(2, NEVER, Kill())
    assert verdict(lost, look(3, 4, ACTIVE), look(9, 9, DEAD)) is Linearizability.LINEARIZABLE
    assert verdict(lost, look(3, 4, DEAD), look(9, 9, ACTIVE)) is Linearizability.VIOLATION


def test_answers_that_are_out_of_date_are_noticed():
    ended = Operation(0, 5, Finish(READY))
    assert verdict(ended, look(6, 7, ACTIVE)) is Linearizability.VIOLATION
    assert verdict(look(2, 3, UNKNOWN)) is Linearizability.VIOLATION
    assert verdict(look(2, 3, READY)) is Linearizability.VIOLATION
    purged = [ended, Operation(6, 8, Purge())]
    assert verdict(*purged, look(9, 9, READY)) is Linearizability.VIOLATION
