"""Raft in the simulator: under faults with every checker, and how soon and how rarely it elects."""

from contextlib import contextmanager

import pytest

from peerdisco_election import RaftConfig
from peerdisco_election.core import Core
from peerdisco_sim.campaign.campaign import scenario_runs
from peerdisco_sim.campaign.execute import execute
from peerdisco_sim.network.network import Conditions
from peerdisco_sim.run.arena import Arena
from peerdisco_sim.run.schedule import Schedule
from peerdisco_sim.scenarios.raft import RaftRun
from peerdisco_sim.world.world import World


@pytest.mark.ci("0-8")
@pytest.mark.parametrize(("first", "count"), [(0, 8), pytest.param(8, 24, marks=pytest.mark.slow)])
def test_no_seed_breaks_a_rule(first, count):
    """Safety as it happens, histories and liveness in the end."""
    for job in scenario_runs("raft", first, count):
        outcome = execute(job.schedule)
        assert () == outcome.failures, job.replay
        assert outcome.operations > 10


def test_checker_detects_an_acknowledgement_before_the_sync(
    monkeypatch,
):
    """A planted bug in the real driver does not get through."""

    def send_when_durable(self, to, message):
        self.send(to, message)

    monkeypatch.setattr(Core, "send_when_durable", send_when_durable)
    assert any(execute(job.schedule).failures for job in scenario_runs("raft", 0, 20))


class Quiet(RaftRun):
    """Three nodes with the settings of the product, and no faults."""

    def __init__(self, world):
        super().__init__(Arena(world, Schedule(nodes=3)))
        self._config = RaftConfig()

    @contextmanager
    def running(self):
        for name in self.names:
            self._addresses[name] = self.cluster.start(name).ip
        self.world.run_for(2.0)
        assert self.leader() is not None
        yield
        assert not self.world.failures, self.world.failures[0].line()

    def leader(self, *, apart_from=""):
        """Who has committed an entry of its own term in group one."""
        for name in self.names:
            member = self._member(name, "one")
            if name != apart_from and member is not None and member.is_leader:
                log = member.core.log
                if log.term(log.committed) == member.term:
                    return member
        return None


def test_no_election_happens_in_an_hour_without_a_fault():
    """Although one datagram, and one segment, of two hundred is lost."""
    with World(3) as world:
        quiet = Quiet(world)
        with quiet.running():
            world.network.conditions = Conditions(loss=0.005)
            before = quiet.leader()
            world.run_for(3600.0)
            assert before is quiet.leader()
            members = [
                quiet._member(name, group) for name in quiet.names for group in ("one", "two")
            ]
            assert [1] * 6 == [member.term for member in members if member is not None]


@pytest.mark.parametrize("seed", range(6))
def test_a_silent_partition_of_the_leader_costs_one_and_a_half_election_timeouts(seed):
    """No connection is reset or refused: only heartbeats are missing."""
    with World(seed) as world:
        quiet = Quiet(world)
        with quiet.running():
            old = quiet.leader()
            assert old is not None
            world.run_for(world.stream("when").uniform(0.0, 1.0))
            began = world.now
            quiet.cluster.isolate(old.core.me)
            while quiet.leader(apart_from=old.core.me) is None:
                world.run_for(0.01)
                assert world.now - began <= 1.5 * RaftConfig().election_timeout
