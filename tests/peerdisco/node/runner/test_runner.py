"""Attempts from assignment to outcome, on simulated nodes."""

import asyncio
import errno
import random
from collections import Counter
from unittest.mock import patch

import msgspec
import pytest

from peerdisco.functions import plain_output_stream
from peerdisco.messages import Input
from peerdisco.spec.messages.task_messages import (
    YIELDED,
    ErrorKind,
    Failed,
    Finished,
    InputsLost,
    MoreInputs,
)
from peerdisco.util import kvgroup
from peerdisco.worker.messages import decode_request
from peerdisco_sim.world.processes import computing
from tests.peerdisco.node.runner.conftest import (
    alive,
    bytes_of,
    files_of,
    serving,
    until,
)

pytestmark = pytest.mark.ci

TEXT = "".join(f"the quick {number % 7} fox\n" for number in range(500))
ABSENT = "b3-" + "0" * 64


def words(line, params):
    for word in line.split():
        yield word, 1


def total(records, params):
    for word, counts in kvgroup(sorted(records)):
        yield word, sum(counts)


def failing(line, params):
    print("about to fail")
    raise ValueError("no good")


SEED = {"map": words, "reduce": total}


def segments(outcome, producer=0):
    assert isinstance(outcome, Finished), outcome
    return [
        Input((output.url,), output.label, output.size, producer, output.records)
        for output in outcome.outputs
    ]


@pytest.mark.parametrize(("room", "is_logged"), [(0, False), (10, False), (10_000, True)])
async def test_a_result_that_fits_into_the_log_is_left_to_the_coordinator(world, room, is_logged):
    node = await world.start("one")
    task = world.assignment(await world.pack(SEED), "map", [Input(("raw://a b",))], final=True)
    outcome = await node.runner.run(msgspec.structs.replace(task, logged_bytes_max=room))
    assert await world.ddfs.blobs.exists(outcome.outputs[0].url.removeprefix("blob:")) != is_logged
    assert len(outcome.logged_results) == is_logged
    for data in outcome.logged_results:
        await world.add(data)
    assert sorted(await world.results(outcome)) == [("a", 1), ("b", 1)]


@pytest.mark.parametrize(("size", "files"), [(10, 0), (20_000, 1), (70_000, 4)])
async def test_results_are_whole_whether_or_not_they_need_files(world, size, files):
    """Those of a task get none while they have less than 64 KiB together."""
    node = await world.start("one")
    records = [(label, random.Random(label).randbytes(size)) for label in range(4)]
    pack = await world.pack({"map": lambda *_: records, "partition": lambda key, *_: key})
    task = world.assignment(pack, "map", [Input(("raw://",))], partitions=4, final=True)
    with patch.object(node.disk.files, "create", wraps=node.disk.files.create) as create:
        outcome = await node.runner.run(task)
    assert await world.results(outcome) == records
    assert sum(one.args[0].startswith("segments/") for one in create.call_args_list) == files
    await until(lambda: not any(path.startswith("segments/") for path in files_of(node)))


@pytest.mark.parametrize("streams", [(), (plain_output_stream,)])
async def test_outputs_without_checksums_survive_a_power_cut(world, streams):
    """Readers would take what is left of them for all. Record streams need no sync."""
    node = await world.start("one")
    pack = await world.pack({**SEED, "map_output_stream": streams})
    text = Input(("raw://the quick brown fox",))
    outcome = await node.runner.run(world.assignment(pack, "map", [text], partitions=2))
    files = [
        node.disk.files.open(one.url.removeprefix("segment://one/")) for one in outcome.outputs
    ]
    assert {bool(streams)} == {file.durable == file.data for file in files}


async def test_a_job_on_two_nodes_counts_exactly_and_leaves_nothing(world):
    one, two = await world.start("one"), await world.start("two")
    pack = await world.pack(SEED)
    blob = Input((f"blob:{await world.add(TEXT.encode())}",))
    mapped = [
        await node.runner.run(world.assignment(pack, "map", [blob], partitions=2))
        for node in (one, two)
    ]
    inputs = [segment for outcome in mapped for segment in segments(outcome)]
    assert {"segment://one/segments", "segment://two/segments"} == {
        segment.urls[0].rpartition("/job@1/")[0] for segment in inputs
    }
    counts: Counter[str] = Counter()
    for label in (0, 1):
        chosen = [segment for segment in inputs if segment.label == label]
        reduce = world.assignment(pack, "reduce", chosen, label=label, final=True)
        outcome = await one.runner.run(reduce)
        counts.update(dict(await world.results(outcome)))
        assert [label] == [output.label for output in outcome.outputs]
    assert counts == {word: 2 * count for word, count in Counter(TEXT.split()).items()}
    assert await one.runner.files.jobs() == ["job@1"]
    for node in (one, two):
        await node.runner.forget("job@1")
    await until(lambda: files_of(one) == files_of(two) == [])


async def reduced(world, node, more_inputs, **options):
    """The outcome of a reduce that begins with one of the outputs of tasks 0, 1 and 2."""
    pack, asked = await world.pack(SEED), []
    mapped = [
        segments(await node.runner.run(world.assignment(pack, "map", [Input((url,))])), number)
        for number, url in enumerate(("raw://a%20b", "raw://b%20c", "raw://c%20d"))
    ]

    async def answer(assignment):
        asked.append(assignment.missing)
        return await more_inputs(mapped, assignment.missing)

    node.more_inputs = answer
    assignment = world.assignment(pack, "reduce", mapped[0], final=True)
    options = {"missing": (1, 2)} | options
    return await node.runner.run(msgspec.structs.replace(assignment, **options)), asked


async def test_late_inputs_are_fetched_until_none_is_missing(world):
    async def one_by_one(mapped, missing):
        return MoreInputs(tuple(mapped[missing[0]]), missing[1:])

    outcome, asked = await reduced(world, await world.start("one"), one_by_one)
    assert [(1, 2), (2,)] == asked
    assert {"a": 1, "b": 2, "c": 2, "d": 1} == dict(await world.results(outcome))


async def test_waiting_for_inputs_does_not_count_towards_the_timeout(world):
    async def late(mapped, missing):
        await asyncio.sleep(1.1)
        return MoreInputs((*mapped[1], *mapped[2]))

    outcome, _ = await reduced(world, await world.start("one"), late, timeout_s=1.0)
    assert isinstance(outcome, Finished), outcome


async def test_an_attempt_that_yields_its_slot_ends_its_process(world):
    async def refuse(mapped, missing):
        return MoreInputs((), missing, must_yield=True)

    node = await world.start("one", workers_warm=0)
    outcome, _ = await reduced(world, node, refuse)
    assert outcome == YIELDED
    await until(lambda: not alive(node)[-1])


async def test_a_later_input_that_is_lost_names_its_producer(world):
    async def lost(mapped, missing):
        return MoreInputs((Input(("segment://one/segments/job@1/9.9/0",), producer=2),), (1,))

    outcome, _ = await reduced(world, await world.start("one"), lost)
    assert InputsLost((2,)) == outcome


async def test_a_pack_is_fetched_once_for_all_attempts_of_a_job(world):
    node = await world.start("one", slots=2)
    pack = await world.pack(SEED)
    raw = Input(("raw://a%20b",))
    async with asyncio.TaskGroup() as group:
        for _ in range(4):
            group.create_task(node.runner.run(world.assignment(pack, "map", [raw])))
    assert world.asked["dht/blob/get"] == 1


async def test_lost_segments_name_all_their_producers(world):
    node = await world.start("one")
    inputs = [
        Input((f"segment://{where}/segments/job@1/{number}.0/0",), producer=number)
        for number, where in [(5, "gone"), (3, "one"), (4, "gone")]
    ]
    outcome = await node.runner.run(world.assignment(await world.pack(SEED), "reduce", inputs))
    assert InputsLost((3, 4, 5), unreached=(4, 5)) == outcome


async def test_a_damaged_segment_is_lost_like_a_missing_one(world):
    node = await world.start("one")
    pack = await world.pack(SEED)
    mapped = await node.runner.run(world.assignment(pack, "map", [Input(("raw://a b",))]))
    [segment] = segments(mapped, producer=8)
    bytes_of(node, segment.urls[0].removeprefix("segment://one/")).pop()
    outcome = await node.runner.run(world.assignment(pack, "reduce", [segment]))
    assert InputsLost((8,)) == outcome


async def test_an_input_nobody_can_read_is_named_with_every_reason(world):
    node = await world.start("one")
    bad = Input((f"blob:{ABSENT}", "ftp:x/y", "file://elsewhere/x", "file:relative"))
    outcome = await node.runner.run(world.assignment(await world.pack(SEED), "map", [bad]))
    assert isinstance(outcome, Failed)
    error = outcome.error
    assert (ErrorKind.INPUT, f"blob:{ABSENT}", "host-one") == (error.kind, error.input, error.node)
    for reason in (
        f"no node has {ABSENT}",
        "ftp: unsupported URL scheme for an input",
        "got elsewhere",
        "must have an absolute path",
    ):
        assert reason in error.message


async def test_inputs_that_are_out_of_reach_now_are_not_the_users_fault(world):
    """A user's fault gets only four tries, which a server that is away for a second uses up."""
    node = await world.start("one")
    pack = await world.pack(SEED)
    away = Input(("http://127.0.0.1:1/refused",))
    outcome = await node.runner.run(world.assignment(pack, "map", [away]))
    assert isinstance(outcome, Failed)
    assert (ErrorKind.NODE, away.urls[0]) == (outcome.error.kind, outcome.error.input)
    blob = Input((f"blob:{await world.add(b'text')}",))
    await world.stop(world.ddfs)
    outcome = await node.runner.run(world.assignment(pack, "map", [blob]))
    assert isinstance(outcome, Failed)
    assert (ErrorKind.NODE, blob.urls[0]) == (outcome.error.kind, outcome.error.input)
    outcome = await node.runner.run(world.assignment(ABSENT, "map", [blob]))
    assert isinstance(outcome, Failed)
    assert outcome.error.kind is ErrorKind.NODE


async def test_an_input_without_replicas_is_an_input_error(world):
    node = await world.start("one")
    outcome = await node.runner.run(world.assignment(await world.pack(SEED), "map", [Input(())]))
    assert isinstance(outcome, Failed)
    assert (ErrorKind.INPUT, "") == (outcome.error.kind, outcome.error.input)
    assert "it has no replica" in outcome.error.message


async def test_attempts_are_counted_by_how_they_end(world):
    node = await world.start("one")
    good, bad = await world.pack(SEED), await world.pack({"map": failing})
    for pack, url in (
        (good, "raw://x"),
        (good, "raw://y"),
        (good, f"blob:{ABSENT}"),
        (bad, "raw://x"),
    ):
        await node.runner.run(world.assignment(pack, "map", [Input((url,))]))
    assert (2, 1, 1) == node.runner.ended


async def test_a_users_exception_comes_with_the_node_and_the_printed_lines(world):
    node = await world.start("one")
    pack = await world.pack({"map": failing})
    task = world.assignment(pack, "map", [Input(("raw://x",))])
    outcome = await node.runner.run(task)
    assert isinstance(outcome, Failed)
    error = outcome.error
    assert (ErrorKind.USER, "host-one", "raw://x", 0) == (
        error.kind,
        error.node,
        error.input,
        error.record,
    )
    assert "ValueError: no good" in error.traceback
    assert outcome.log == ("about to fail",)
    await until(lambda: files_of(node) == [f"spool/job@1/pack-{pack}"])


async def test_a_worker_that_dies_loses_the_attempt_and_is_replaced(world):
    def dying(line, params):
        print("last words")
        computing().is_doomed = line == "a"
        return []

    node, pack = await world.start("one"), await world.pack({"map": dying})
    lost, again = [
        await node.runner.run(world.assignment(pack, "map", [Input((url,))]))
        for url in ("raw://a", "raw://b")
    ]
    assert lost.error.kind is ErrorKind.WORKER_LOST
    assert "killed by SIGSEGV" in lost.error.message
    assert "last words" in lost.error.traceback
    assert isinstance(again, Finished)


async def test_cancelling_kills_the_worker_and_removes_what_was_written(world):
    def slow(line, params):
        computing().spend(1000.0)
        yield line, 1

    node, pack = await world.start("one"), await world.pack({"map": slow})
    async with serving(node.runner.run(world.assignment(pack, "map", [Input(("raw://a",))]))):
        await until(lambda: any(path.startswith("segments") for path in files_of(node)))
    assert ([False], []) == (alive(node), node.runner.running())
    await until(lambda: files_of(node) == [f"spool/job@1/pack-{pack}"])


async def test_a_job_forgotten_amid_an_attempt_leaves_nothing(world):
    node = world.ddfs  # whose pack is no copy in the spool, so that the attempt can go on
    task = world.assignment(await world.pack(SEED), "map", [Input(("raw://a",))])
    attempt = asyncio.ensure_future(node.runner.run(task))
    await until(node.runner.running)
    await node.runner.forget("job@1")
    assert not node.processes.started
    assert isinstance(await attempt, Finished)
    await until(lambda: not files_of(node))


async def test_a_job_whose_files_could_not_be_deleted_stays_listed(world):
    node = await world.start("one")
    task = world.assignment(await world.pack(SEED), "map", [Input(("raw://a",))])
    assert isinstance(await node.runner.run(task), Finished)

    def refuse_the_spool(operation, path):
        node.disk.faults.write_error = errno.EMFILE if path.startswith("spool") else 0

    node.disk.before_step = refuse_the_spool
    with pytest.raises(OSError, match="Too many"):
        await node.runner.forget("job@1")
    node.disk.before_step, node.disk.faults.write_error = None, 0
    assert await node.runner.files.jobs() == ["job@1"]
    await node.runner.forget("job@1")
    assert (await node.runner.files.jobs(), files_of(node)) == ([], [])


async def test_a_missing_pack_is_an_input_error(world):
    node = await world.start("one")
    outcome = await node.runner.run(world.assignment(ABSENT, "map", []))
    assert isinstance(outcome, Failed)
    assert outcome.error.message == f"cannot read the job pack: no node has {ABSENT}"


async def test_a_node_that_cannot_start_workers_says_so(world):
    node = await world.start("one", workers_warm=0)
    node.processes.faults.slowness = 1000.0
    outcome = await node.runner.run(world.assignment(await world.pack(SEED), "map", []))
    assert isinstance(outcome, Failed)
    assert outcome.error.kind is ErrorKind.NODE
    assert "could not run the task: a worker process did not start" in outcome.error.message


async def test_inputs_beyond_the_spool_limit_are_the_nodes_failure(world):
    node = await world.start("one", spool_bytes_max=5000)
    big = Input((f"blob:{await world.add(bytes(6000))}",))
    outcome = await node.runner.run(world.assignment(await world.pack(SEED), "map", [big]))
    assert isinstance(outcome, Failed)
    assert outcome.error.kind is ErrorKind.NODE
    assert "exceed the spool limit of 5000 bytes" in outcome.error.message


async def test_leftovers_of_the_spool_are_removed_at_the_start(world, machine):
    await machine.disk.write("spool/old/1.0/in-0", b"x")
    assert [] == files_of(await world.start("one", machine))


async def test_running_attempts_show_their_progress(world):
    node = await world.start("one")
    blob = Input((f"blob:{await world.add(bytes([10]) * 530_000)}",))
    pack = await world.pack({"map": lambda line, params: [(line, 1)]})
    seen = []
    attempt = asyncio.ensure_future(node.runner.run(world.assignment(pack, "map", [blob])))
    while not attempt.done():
        seen += [running.records_in for running in node.runner.running()]
        await asyncio.sleep(0.001)
    assert isinstance(attempt.result(), Finished)
    assert max(seen) > 0
    assert seen == sorted(seen)


async def test_an_attempt_times_out_on_a_node_that_never_gets_ready(world, machine):
    def hang_at_the_spool(operation, path):
        machine.disk.faults.slowness = 1e9 if path == "spool" else 1.0

    machine.disk.before_step = hang_at_the_spool
    node = await world.start("one", machine)
    outcome = await node.runner.run(world.assignment(await world.pack(SEED), "map", []))
    assert outcome.error.message == "the node is not ready to run tasks"


async def test_more_slots_share_the_memory_for_records(world):
    node = await world.start("one", memory_bytes_max=32 << 20, memory_bytes_shared=64 << 20)
    asked = []
    node.processes.on_task = lambda frame: asked.append(
        decode_request(frame).memory_bytes_max >> 20
    )
    pack = await world.pack(SEED)
    for slots in (2, 8, 1):
        node.runner.resize(slots)
        await node.runner.run(world.assignment(pack, "map", [Input(("raw://a",))]))
    assert [32, 8, 32] == asked
