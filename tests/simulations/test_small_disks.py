"""Jobs of whole nodes whose disks are too small for all that they write."""

import random
from collections import Counter
from io import BytesIO

import pytest

from peerdisco import Stage
from peerdisco.client.jobs.planning import plan_job
from peerdisco.dataflow.records import read_records
from peerdisco.functions import Task
from peerdisco.jobpack import PYTHON, build
from peerdisco.messages import WIRE, JobSpec
from peerdisco.node.coordination import JobPhase
from peerdisco.node.coordination.state.history import select_forecasts
from peerdisco.spec.disk_space import reserve_of
from peerdisco.worker.service import Service
from peerdisco_common.urls import blob_id, raw_url
from peerdisco_sim.measure import big_job
from peerdisco_sim.measure.big_job import JOB, Plan, follow, start_cluster
from peerdisco_sim.world.machine import disk_of
from peerdisco_sim.world.processes import WorkerCosts

MB = 1 << 20
INPUTS, EACH, VALUE_BYTES = 24, 8, 32 << 10
"""A stage writes 6 MB."""
NUMBERS = Counter(range(INPUTS * EACH))


def scatter(interface, state, label, entries):
    """Pass on each number with ballast, under another label in each attempt."""
    for entry in entries:
        first = int(entry) * EACH if isinstance(entry, str) else None
        for number in entry[:1] if first is None else range(first, first + EACH):
            draws = random.Random(f"{Task.attempt} {number}")
            interface.output(draws.randrange(12)).add(number, draws.randbytes(VALUE_BYTES))


def strip(interface, state, label, records):
    for number, _ in records:
        interface.output(label).add(number, None)


class Disks:
    """Four nodes with so much free space each, and a job of so many stages with ballast."""

    def __init__(self, world, free_bytes, stages, last=strip):
        self.world = world
        costs = WorkerCosts(frame_s=0.5, byte_s=0.0)
        self.cluster, self.ready = start_cluster(world, Plan(nodes=4, slots=1), Service, costs)
        for name in self.cluster.names:
            files = disk_of(self.cluster.node(name)).files
            files.capacity_bytes += free_bytes - files.unused_bytes
            files.metadata_bytes = reserve_of(files.capacity_bytes)
        world.run_for(3.0)
        processes = [scatter] * stages + [last]
        pipeline = [
            ("group_label" if number else "split", Stage(f"s{number}", process=process))
            for number, process in enumerate(processes)
        ]
        plan = plan_job({"pipeline": pipeline})
        inputs = tuple((raw_url(str(number)),) for number in range(INPUTS))
        spec = JobSpec(JOB, "me", plan.stages, inputs, 0, PYTHON, wire=WIRE)
        self.ask(lambda node: node.coordination.jobs.submit(build(spec, plan.functions)))

    def ask(self, call):
        return self.world.run_until_done(
            self.cluster.node("n1").spawn(call(self.ready.nodes["n1"])), 600.0
        )

    def until(self, condition):
        while not condition(status := self.ask(lambda node: node.coordination.jobs.status(JOB))):
            assert status.status is JobPhase.ACTIVE, status.error
            self.world.run_for(0.5)
        return status

    def numbers(self):
        status = self.ask(follow)
        assert status.status is JobPhase.READY, status.error
        return Counter(number for (url,) in status.results for number, _ in self._read(url))

    def _read(self, url):
        data = self.ask(lambda node: node.storage.blobs.read(blob_id(url), limit_bytes=8 * MB))
        return read_records(BytesIO(data))


@pytest.fixture(autouse=True)
def _small_outputs_count(monkeypatch):
    usual, least = big_job._setting, "coordination.sizes.disk_bytes_min"
    monkeypatch.setattr(
        big_job, "_setting", lambda name, default: MB if name == least else usual(name, default)
    )


def said(text):
    return lambda status: any(text in event.message for event in status.events)


def test_deleted_outputs_are_made_again_when_a_node_dies(world):
    """The pipeline writes more than the disks hold."""
    disks = Disks(world, 10 * MB, stages=7)
    disks.until(said("the outputs of s1 are deleted"))
    disks.cluster.kill("n3")
    disks.until(said("tasks of s0 run again"))
    assert disks.numbers() == NUMBERS


@pytest.mark.slow
def test_a_reader_gets_deleted_outputs_and_then_they_stay(world):
    disks = Disks(world, 10 * MB, stages=8)
    disks.until(said("the outputs of s0 are deleted"))

    def outputs(*tasks):
        return disks.ask(lambda node: node.coordination.outputs.outputs(JOB, 0, tasks))

    assert {one.task for one in outputs().outputs} == set(range(INPUTS))
    assert not outputs(5).complete
    disks.until(lambda status: outputs(5).complete)
    disks.until(lambda status: status.stages[-1].opened)
    assert outputs(5).complete
    assert disks.numbers() == NUMBERS


def test_enough_disk_space_causes_no_deletion_or_warning(world):
    disks = Disks(world, 40 * MB, stages=3, last=scatter)
    assert disks.numbers() == NUMBERS
    assert not any(said(text)(disks.ask(follow)) for text in ("deleted", "WARNING"))


@pytest.mark.ci
def test_results_whose_replicas_will_not_fit_are_announced_while_there_is_room(world):
    disks = Disks(world, 4 * MB, stages=0, last=scatter)
    status = disks.until(lambda status: select_forecasts(status.events))
    (warning,) = select_forecasts(status.events)
    assert "the outputs of s0 may not fit the disks" in warning
    assert "with 3 replicas" in warning
    assert status.stages[0].done <= INPUTS // 3
    assert (status.status, status.stages[0].failed) == (JobPhase.ACTIVE, 0)
