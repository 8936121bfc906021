"""How long a machine from the cloud-init file waits for its seeds."""

import pytest

from peerdisco.deploy.agent import START_TIMEOUT_S, StepFailed
from peerdisco.deploy.first_boot import WAIT_S, keep_trying

pytestmark = pytest.mark.quick


class Starts:
    """Each start fails after `duration_s` of virtual time, until the seeds are ready."""

    def __init__(self, duration_s, ready_at):
        self.now = 0.0
        self._duration_s = duration_s
        self._ready_at = ready_at

    def start(self):
        if self.now < self._ready_at:
            self.now += self._duration_s
            raise StepFailed("the node did not start")


def test_a_node_waits_for_seeds_that_need_hours(capsys):
    starts = Starts(START_TIMEOUT_S, ready_at=5 * 3600)
    keep_trying(starts.start, lambda: starts.now)
    assert 60 == capsys.readouterr().err.count("the node did not start\nTrying again")


@pytest.mark.parametrize(
    ("duration_s", "ends_at"), [(2, 2), (START_TIMEOUT_S, WAIT_S + START_TIMEOUT_S)]
)
def test_a_refusal_is_raised_at_once_and_a_timeout_after_the_limit(duration_s, ends_at):
    starts = Starts(duration_s, ready_at=2 * WAIT_S)
    with pytest.raises(StepFailed):
        keep_trying(starts.start, lambda: starts.now)
    assert ends_at == starts.now
