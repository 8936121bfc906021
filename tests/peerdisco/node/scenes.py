"""Simulated nodes that join and leave a cluster."""

import dataclasses
import random

from peerdisco.node.node import run_node
from peerdisco_common.rest.messages import Level
from peerdisco_sim.run import daemon as daemons
from peerdisco_sim.run.trust import status_of
from peerdisco_sim.workloads import programs
from peerdisco_sim.workloads.jobs import _build_pack
from peerdisco_sim.world.cluster import Cluster
from peerdisco_sim.world.processes import computing


class Scene:
    """A cluster whose first node is `a`."""

    def __init__(self, world):
        self.world = world
        self.ended: dict[str, str] = {}
        self.ready = daemons.ReadyNodes(ended=self.ended.__setitem__)
        self.cluster = Cluster(world, daemons.daemon)
        self.options: dict[str, dict[str, float]] = {}

    async def run_node(self, machine, config, *arguments, **more):
        config = dataclasses.replace(config, **self.options.get(config.name, {}))
        await run_node(machine, config, *arguments, **more)

    def start(self, *names, place=None, settings=None, **options):
        for name in names:
            self.options[name] = options
            seeds = () if name == "a" else ((self.cluster.node("a").ip, daemons.PEER_PORT),)
            self.cluster.start(name, seeds, self.ready, settings, place)
            self.until(lambda name=name: self.node(name))

    def node(self, name):
        return self.ready.of(self.cluster.node(name))

    def runs(self, name):
        return self.cluster.node(name).is_running

    def do(self, name, work):
        return self.world.run_until_done(self.cluster.node(name).spawn(work), 60.0)

    def until(self, condition, within_s=120.0):
        end = self.world.now + within_s
        while not condition():
            assert self.world.now < end
            self.world.run_for(0.1)

    def verdict(self, name="a"):
        return status_of(self.node(name))[1]

    def settle(self):
        self.until(lambda: self.verdict().level is Level.GOOD)

    def listed(self):
        return {one.name: one for one in self.node("a").api.cluster.members()}

    def submit(self, at, job="job", **changes):
        program = programs.word_count(random.Random(1), 12)
        functions = {**program.functions, "map": count_slowly}
        program = dataclasses.replace(program, **{"functions": functions, **changes})
        return self.do(at, self.node(at).coordination.jobs.submit(_build_pack(job, program, ())))

    def outcome(self, job="job"):
        jobs = self.node("a").coordination.jobs
        while (status := self.do("a", jobs.status(job))).status == "active":
            self.world.run_for(0.5)
        return status.status


def count_slowly(text, params):
    computing().spend(3.0)
    return programs.count_words(text, params)
