"""Lines that tasks print: they are told while the tasks run, once each, and survive."""

import asyncio
from dataclasses import replace

import pytest

from peerdisco.node.coordination.state.history import PRINTED_MAX

pytestmark = pytest.mark.ci


@pytest.fixture
async def mapping(world, pack):
    """Three nodes, each of which runs a map task that does not end; a coordinator leads on n0."""
    world.config = replace(world.config, listen_s=0.01, gather_s=0.005)
    await world.start("n0", "n1", "n2", slots=1)
    world.gates["map"] = asyncio.Event()
    await world.nodes["n0"].jobs.submit(pack(inputs=["raw://a", "raw://b", "raw://c"]))
    await world.until(lambda: all(node.execution.ran for node in world.nodes.values()))
    return world


def say(world, node, *lines):
    """Let the attempt on a node print; its task."""
    execution = world.nodes[node].execution
    attempt = execution.ran[0]
    before = execution.lines.setdefault("job@1", {}).get(attempt.attempt, ())
    execution.lines["job@1"][attempt.attempt] = (*before, *lines)
    return attempt.task


async def heard(world, node="n0"):
    status = await world.nodes[node].jobs.status("job@1")
    told = [(event.node, event.message) for event in status.events]
    return [(where, message.partition("] ")[2]) for where, message in told if "MSG:" in message]


async def until_heard(world, *expected, node="n0"):
    async with asyncio.timeout(10):
        while sorted(expected) != sorted(await heard(world, node)):  # noqa: ASYNC110 - see `until`
            await asyncio.sleep(0.005)


async def test_printed_lines_are_reported_while_tasks_run_and_survive_a_kill(mapping):
    task = say(mapping, "n1", "one", "two")
    await until_heard(mapping, ("n1", "one"), ("n1", "two"))
    status = await mapping.nodes["n2"].jobs.status("job@1")
    assert f"MSG: [map:{task}] one" in [event.message for event in status.events]
    say(mapping, "n1", "three")
    await until_heard(mapping, ("n1", "one"), ("n1", "two"), ("n1", "three"))
    await mapping.nodes["n0"].jobs.kill("job@1")
    await mapping.archived()
    assert [("n1", "one"), ("n1", "two"), ("n1", "three")] == await heard(mapping)


async def test_printed_lines_survive_the_loss_of_their_node_and_the_coordinator(mapping):
    say(mapping, "n1", "last words")
    await until_heard(mapping, ("n1", "last words"))
    say(mapping, "n2", "still here")
    await mapping.crash("n0")
    await until_heard(mapping, ("n1", "last words"), ("n2", "still here"), node="n2")


async def test_a_line_whose_acknowledgement_was_lost_is_reported_once(mapping):
    loss = mapping.lose("job/exchange", answers=True, limit=8)
    say(mapping, "n1", "once")
    await mapping.until(lambda: loss.count == 8)
    say(mapping, "n1", "twice")
    await until_heard(mapping, ("n1", "once"), ("n1", "twice"))


async def test_excessive_output_reports_the_last_lines_and_counts_the_rest(mapping):
    say(mapping, "n1", *map(str, range(10_000)))
    await until_heard(mapping, *(("n1", str(n)) for n in range(10_000 - PRINTED_MAX, 10_000)))
    status = await mapping.nodes["n0"].jobs.status("job@1")
    assert status.events_total >= 10_000
    assert "New job initialized!" == status.events[0].message
    entries = [len(entry) for entry in mapping.log()]
    assert max(entries) < 50 * PRINTED_MAX


async def test_a_job_that_prints_nothing_sends_only_keepalive_heartbeats(
    mapping,
):
    looks = 30
    before = len(mapping.calls)
    await asyncio.sleep(looks * mapping.config.listen_s)
    made = [method for _, _, method in mapping.calls[before:] if method == "job/exchange"]
    assert len(made) < looks, "three nodes looked so often whether there was something to tell"
