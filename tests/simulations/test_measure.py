"""Measuring mode: busy event loops take time, and a recording repeats them."""

import msgspec
import pytest
from click.testing import CliRunner

from peerdisco_sim.cli import simulate
from peerdisco_sim.measure import many_jobs, small_job
from peerdisco_sim.measure.big_job import Plan, Recording, measure
from peerdisco_sim.measure.meter import Meter
from peerdisco_sim.world.node import SimNode
from peerdisco_sim.world.world import World

pytestmark = [pytest.mark.ci, pytest.mark.slow]

SMALL = Plan(nodes=5, slots=2, tasks=40, task_s=0.2, killed=1, killed_at=0.5)


def test_callbacks_of_a_busy_process_run_later_and_in_order():
    ran = []
    with World(1) as world:
        node = SimNode(world, "n1")

        async def main():
            loop = node.loop
            loop.call_soon(sum, range(1_000_000))
            for number in range(3):
                loop.call_soon(lambda number=number: ran.append((number, world.now)))
            loop.call_later(1e-6, lambda: ran.append((3, world.now)))
            await loop.create_future()

        Meter().start(world)
        node.boot(main)
        world.run_for(5.0)
    assert [number for number, _ in ran] == [0, 1, 2, 3]
    times = [at for _, at in ran]
    assert times[0] > 0.001
    assert times == sorted(set(times))


def test_a_recording_repeats_a_job_exactly():
    meter = Meter()
    first = measure(SMALL, meter)
    assert first.terms == 1
    assert first.makespan_s >= SMALL.ideal_s
    again = measure(SMALL, Recording.of(SMALL, meter).meter())
    assert again.digest == first.digest
    assert again.makespan_s == first.makespan_s


def test_a_small_job_needs_at_most_six_sequential_synced_writes():
    """Record, group, submission, the map's reports, the result's blob, the end."""
    assert small_job.measure() <= 6.0


def test_many_small_jobs_at_once_all_succeed():
    finished = many_jobs.measure(6, Meter())
    assert finished.makespan_s > 0 < finished.cpu_ms


def test_the_command_writes_a_recording_and_repeats_it(tmp_path):
    file = tmp_path / "recording.json"
    options = "--nodes 3 --slots 2 --tasks 6 --task-seconds 0.1 --killed 0 --json"
    first = CliRunner().invoke(simulate, ["measure", *options.split(), "-o", str(file)])
    assert first.exit_code == 0, first.output
    assert "Slowest callbacks:" in first.output
    again = CliRunner().invoke(simulate, ["measure", str(file), "--json"])
    figures = [msgspec.json.decode(done.output.splitlines()[-1]) for done in (first, again)]
    assert figures[0] == figures[1]


def test_a_file_that_is_no_recording_is_refused(tmp_path):
    file = tmp_path / "other.json"
    file.write_text("{}")
    done = CliRunner().invoke(simulate, ["measure", str(file)])
    assert done.exit_code == 1
    assert "is not a recording" in done.output
