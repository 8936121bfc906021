"""Repair: all peers take part, the most urgent blobs first, at a rate that yields to clients."""

import asyncio
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import structs

from peerdisco_common.codec import encode
from peerdisco_dht import RemoveNodes, SetVoters
from peerdisco_dht.blobs.messages import Offer
from peerdisco_dht.blobs.pins import Pins
from peerdisco_dht.blobs.service import HOLD, PUSH
from peerdisco_dht.pacing import WAIT_S_MAX, RateLimiter, Throttle, Traffic
from peerdisco_dht.repair import backlog as backlog_module
from peerdisco_dht.repair import repair as repair_module
from peerdisco_dht.repair.backlog import BACKOFF_S_MAX, BACKOFF_S_MIN, Backlog, Transfer
from peerdisco_dht.repair.repair import TAKEN_OVER
from tests.dht_storage.conftest import CONFIG, in_cluster
from tests.dht_storage.repairing import LARGE, all_in_place, fill, replica_set_of

MIB = 1 << 20


# -- the backlog, pure


@pytest.mark.ci
def test_the_fewest_copies_go_first_and_then_the_smallest():
    backlog = Backlog()
    transfers = [Transfer(2, 1, "a", "n"), Transfer(1, 9, "b", "n"), Transfer(1, 3, "c", "n")]
    for transfer in transfers:
        backlog.add(transfer, 0.0)
    taken = [backlog.take(), backlog.take(), backlog.take(), backlog.take()]
    assert [each and each.blob for each in taken] == ["c", "b", "a", None]


@pytest.mark.ci
def test_a_copy_that_is_known_already_is_not_sent_twice():
    backlog = Backlog()
    transfer = Transfer(1, 10, "a", "n")
    backlog.add(transfer, 0.0)
    backlog.add(structs.replace(transfer, copies=2), 0.0)
    assert len(backlog) == 1
    assert backlog.take() == transfer
    backlog.add(transfer, 0.0)
    assert backlog.take() is None, "it is under way"
    backlog.finish(transfer, 1.0, sent=False)
    assert "a" not in backlog
    backlog.add(transfer, 2.0)
    assert backlog.take() == transfer


@pytest.mark.ci
def test_a_node_that_has_received_a_copy_meanwhile_is_not_sent_it_again():
    backlog = Backlog()
    backlog.add(Transfer(1, 10, "a", "n", asked=1.0), 1.1)
    first = backlog.take()
    assert first
    backlog.finish(first, 2.0, sent=True)
    assert backlog.add(Transfer(1, 10, "a", "n", asked=1.9), 2.1)
    assert backlog.take() is None, "its question is older than the delivery"
    assert backlog.add(Transfer(1, 10, "a", "n", asked=2.5), 2.6)
    assert backlog.take() is not None, "it has lost its copy since"


@pytest.mark.ci
def test_failed_transfer_is_retried_with_backoff():
    backlog = Backlog()
    now, pauses = 0.0, []
    for _ in range(9):
        transfer = Transfer(1, 10, "a", "n", asked=now)
        assert backlog.add(transfer, now)
        assert backlog.take() is transfer
        backlog.finish(transfer, now, sent=False, failed=True)
        failed = now
        while not backlog.add(structs.replace(transfer, asked=now), now):
            assert len(backlog) == 0
            now += 0.25
        taken = backlog.take()
        assert taken
        backlog.finish(taken, now, sent=False)
        pauses.append(now - failed)
    assert pauses[:3] == [BACKOFF_S_MIN, 2 * BACKOFF_S_MIN, 4 * BACKOFF_S_MIN]
    assert pauses[-1] == BACKOFF_S_MAX
    assert backlog.add(Transfer(1, 10, "a", "m"), 0.0), "others do not suffer for it"


@pytest.mark.ci
def test_a_transfer_becomes_more_urgent_when_copies_are_lost():
    backlog = Backlog()
    for blob in "abc":
        backlog.add(Transfer(2, 10, blob, "n"), 0.0)
    backlog.add(Transfer(1, 10, "c", "n"), 0.0)
    taken = [backlog.take(), backlog.take(), backlog.take(), backlog.take()]
    assert [each and each.blob for each in taken] == ["c", "a", "b", None]


@pytest.mark.ci
def test_when_too_much_waits_the_least_urgent_are_dropped(monkeypatch):
    monkeypatch.setattr(backlog_module, "BACKLOG_MAX", 2)
    backlog = Backlog()
    for copies, blob in [(2, "a"), (2, "b"), (2, "c"), (1, "d")]:
        backlog.add(Transfer(copies, 10, blob, "n"), 0.0)
    assert backlog.dropped
    assert backlog.progress(0.0).bytes_left == 20
    taken = [backlog.take(), backlog.take(), backlog.take()]
    assert [each and each.blob for each in taken] == ["d", "a", None]


@pytest.mark.ci
def test_progress_tells_what_is_left_and_how_long_it_takes():
    backlog = Backlog()
    for blob in "abcd":
        backlog.add(Transfer(1, 100, blob, "n"), 10.0)
    assert backlog.progress(10.0).left_s is None
    first = backlog.take()
    assert first
    backlog.finish(first, 12.0, sent=True)
    progress = backlog.progress(12.0)
    assert (progress.blobs_left, progress.bytes_left, progress.blobs_sent) == (3, 300, 1)
    assert (progress.bytes_per_s, progress.left_s) == (50.0, 6.0)


@pytest.mark.ci
@given(st.lists(st.tuples(st.integers(1, 3), st.integers(0, 9), st.integers(0, 5)), max_size=30))
def test_backlog_counts_only_unfinished_transfers(adds):
    backlog = Backlog()
    known: dict[str, int] = {}
    for number, (copies, size, name) in enumerate(adds):
        blob = f"b{name}"
        if blob not in known:
            known[blob] = size
        backlog.add(Transfer(copies, known[blob], blob, "n", asked=2.0), 0.0)
        if number % 3 == 2 and (transfer := backlog.take()):
            backlog.finish(transfer, 1.0, sent=True)
            del known[transfer.blob]
        left = backlog.progress(1.0)
        assert (left.blobs_left, left.bytes_left) == (len(known), sum(known.values()))
        assert all(blob in backlog for blob in known)


# -- the pace


@pytest.mark.ci
def test_rate_limiter_enforces_its_rate():
    pace = RateLimiter()
    assert pace.reserve(50, 100, 7.0) == 0.0
    assert pace.reserve(50, 100, 7.0) == 0.5
    assert pace.reserve(10, 100, 7.0) == 1.0
    assert pace.reserve(10, 100, 9.0) == 0.0, "what was not used is not saved up"
    assert pace.reserve(10**9, 1, 9.0) <= WAIT_S_MAX
    assert pace.reserve(1, 1, 9.0) == WAIT_S_MAX


@pytest.mark.ci
@in_cluster(0)
async def test_throttle_slows_down_for_foreground_work_unless_hurried(cluster):
    loop, traffic = asyncio.get_running_loop(), Traffic()
    throttle = Throttle(traffic, 1000, 100)

    async def seconds(*, hurry=False):
        began = loop.time()
        for _ in range(11):
            await throttle.take(10, hurry=hurry)
        await asyncio.sleep(1)
        return loop.time() - began - 1

    assert await seconds() == pytest.approx(0.1, abs=0.001)
    with traffic.foreground():
        assert await seconds() == pytest.approx(1.0, abs=0.001)
        assert await seconds(hurry=True) == pytest.approx(0.1, abs=0.001)
    await asyncio.sleep(2)
    assert await seconds() == pytest.approx(0.1, abs=0.001)
    throttle = Throttle(Traffic(lambda: True), 1000, 100)
    assert await seconds() == pytest.approx(1.0, abs=0.001)


# -- a cluster


@in_cluster(10)
async def test_when_one_of_ten_nodes_is_lost_all_others_send_and_receive(cluster):
    """Rebuilding must not depend on a single sender or a single receiver."""
    blobs = await fill(cluster, 300)
    victim = cluster[3]
    held = sum(victim.id in replica_set_of(cluster, blob) for blob in blobs)
    await cluster.crash("n3")
    cluster.network.pushes.clear()
    cluster.change(RemoveNodes((victim.id,)))
    await cluster.eventually(lambda: all_in_place(cluster, blobs), 120.0)
    senders: dict[str, int] = {}
    receivers: dict[str, int] = {}
    for sender, receiver in cluster.network.pushes:
        senders[sender] = senders.get(sender, 0) + 1
        receivers[receiver] = receivers.get(receiver, 0) + 1
    others = {node.id for node in cluster.nodes.values()} - {victim.id}
    assert set(senders) == others
    assert set(receivers) == others
    moved = sum(senders.values())
    assert moved < 1.5 * held, "hardly anything moves but the copies that were lost"
    assert max(senders.values()) < 2.5 * moved / len(others)


def test_blobs_with_one_copy_left_do_not_wait_behind_those_with_two(world, monkeypatch):
    """A second node is lost while more waits than a backlog takes."""
    monkeypatch.setattr(backlog_module, "BACKLOG_MAX", 5)
    slow = replace(
        CONFIG,
        repair_concurrency=1,
        repair_bytes_per_s=1000,
        repair_busy_bytes_per_s=1000,
        repair_interval_s=3600.0,
        retry_s=2.0,  # of a handover that cannot end without the two
    )

    async def story(cluster):
        blobs = await fill(cluster, 400, 1000)

        def with_copies(count):
            return sum(len(cluster.replicas(blob)) == count for blob in blobs)

        for name in ("n3", "n4"):
            victim = cluster.nodes[name]
            await cluster.crash(name)
            cluster.change(RemoveNodes((victim.id,)))
            await asyncio.sleep(3)
        assert with_copies(1) > 10
        waiting = with_copies(2)
        await cluster.eventually(lambda: not with_copies(1), 120.0, per_s=1)
        assert with_copies(2) > waiting / 2, "those with two were in the way"
        await cluster.eventually(lambda: all_in_place(cluster, blobs), 300.0, per_s=0.2)

    world(story, 7, config=slow)


@in_cluster(
    6,
    config=replace(
        CONFIG, repair_concurrency=1, repair_bytes_per_s=100000, repair_busy_bytes_per_s=100000
    ),
)
async def test_no_copy_is_sent_by_two_nodes_at_once(cluster):
    """Large copies take longer than idle nodes wait before they take over."""
    blobs = await fill(cluster, 25, 5 * LARGE)
    victim = cluster[3]
    await cluster.crash("n3")
    before = cluster.network.pushed_bytes
    cluster.change(RemoveNodes((victim.id,)))
    lacking = sum(
        len(replica_set_of(cluster, blob) - set(cluster.replicas(blob))) for blob in blobs
    )
    await cluster.eventually(lambda: all_in_place(cluster, blobs), 300.0)
    await asyncio.sleep(20)
    assert lacking > 5
    assert cluster.network.pushed_bytes - before == lacking * 5 * LARGE


@pytest.mark.ci
def test_a_sender_that_fell_silent_is_not_waited_for_for_ever(world):
    """A machine without power closes no stream, and others leave alone what is arriving."""

    async def silence():
        await asyncio.Event().wait()
        yield b""

    async def story(cluster):
        blobs = await fill(cluster, 12)
        new = cluster.start("n3")
        await new.storage.wait_started()
        async with asyncio.TaskGroup() as group:
            for blob in blobs:
                chunks = cluster[0].storage._blob_store.chunk_list(blob)
                assert chunks
                offer = encode(Offer(blob, Pins(), chunks.size, chunks.hashes, background=True))
                group.create_task(new.rpc.handlers[PUSH](cluster[0].id, offer, silence()))
            await asyncio.sleep(0.01)
            cluster.add(3)
            assert not all_in_place(cluster, blobs)
            await cluster.eventually(lambda: all_in_place(cluster, blobs), 60.0)

    world(story, config=replace(CONFIG, transfer_timeout_s=5.0))


@pytest.mark.parametrize("seed", range(1, 4))
def test_repair_goes_on_after_a_restart_and_does_not_begin_anew(world, seed):
    slow = replace(CONFIG, repair_bytes_per_s=400_000, repair_concurrency=1)

    async def story(cluster):
        blobs = await fill(cluster, 60)
        cluster.start("n4")
        await cluster[4].storage.wait_started()
        cluster.network.pushes.clear()
        cluster.add(4)
        await asyncio.sleep(3)
        done = sum(cluster[4].id in cluster.replicas(blob) for blob in blobs)
        assert 0 < done
        assert not all_in_place(cluster, blobs), "too quick to be interrupted"
        for name in ("n0", "n1"):
            await cluster.crash(name)
            cluster.start(name).storage.adopt(cluster.layout)
        await cluster.eventually(lambda: all_in_place(cluster, blobs), 300.0)
        wanted = sum(cluster[4].id in replica_set_of(cluster, blob) for blob in blobs)
        # Copies on their way were cut off, and each of the three others may have taken over some
        # of a share that was theirs again soon.
        assert len(cluster.network.pushes) <= wanted + 3 * TAKEN_OVER

    world(story, 4, seed=seed, config=slow)


@pytest.mark.ci
@in_cluster(
    3,
    config=replace(
        CONFIG, repair_concurrency=1, repair_bytes_per_s=200000, repair_busy_bytes_per_s=200000
    ),
)
async def test_the_limit_of_repair_is_kept_and_its_progress_told(cluster):
    loop = asyncio.get_running_loop()
    blobs = await fill(cluster, 40)
    cluster.start("n3")
    await cluster[3].storage.wait_started()
    began = loop.time()
    cluster.add(3)
    await asyncio.sleep(5)
    progress = [each.repair for each in (await cluster[3].storage.health.conditions()).values()]
    assert len(progress) == 4
    assert any(each.bytes_left and each.left_s for each in progress)
    await cluster.eventually(lambda: all_in_place(cluster, blobs), 300.0)
    moved = LARGE * sum(cluster[3].id in replica_set_of(cluster, blob) for blob in blobs)
    # One node receives everything, so its limit is that of the whole.
    assert loop.time() - began >= (moved - LARGE) / 200_000
    await asyncio.sleep(2)
    for each in (await cluster[3].storage.health.conditions()).values():
        assert each.repair.blobs_left == 0
        assert each.repair.left_s == 0.0


def test_repair_scans_use_a_bounded_fraction_of_the_time(world, monkeypatch):
    monkeypatch.setattr(repair_module, "BATCH_MAX", 1)

    async def story(cluster):
        for number in range(100):
            await cluster[0].storage.blobs.put_bytes(b"%d" % number)
        cluster.network.slow = dict.fromkeys(cluster.ids, 0.1)
        walking = 0
        for _ in range(1000):
            await asyncio.sleep(1)
            walking += cluster[0].storage.health.condition().repair.walking
        assert 100 < walking < 300

    world(story, 3, config=replace(CONFIG, repair_interval_s=5.0))


@in_cluster(4, config=replace(CONFIG, repair_interval_s=3600.0))
async def test_replicas_are_checked_only_when_replica_sets_change(cluster):
    """A layout that only names other voters takes no copy away, nor does a finished handover."""
    await fill(cluster, 6)
    await asyncio.sleep(10.0)
    cluster.network.calls.clear()
    cluster.change(SetVoters((cluster[0].id,)))
    await asyncio.sleep(10.0)
    assert HOLD.name not in cluster.network.calls
    cluster.start("n4")
    cluster.add(4)
    await asyncio.sleep(10.0)
    assert cluster.network.calls.pop(HOLD.name) > 0
    await cluster.hand_over()
    await asyncio.sleep(10.0)
    assert HOLD.name not in cluster.network.calls


@pytest.mark.parametrize("size", [300, LARGE])
@in_cluster(3, config=replace(CONFIG, repair_interval_s=3600.0))
async def test_repair_retries_a_failed_transfer_after_a_pause(cluster, size):
    blobs = await fill(cluster, 12, size)
    joined = cluster.start("n3")
    await joined.storage.wait_started()
    blob_store, tries = joined.storage._blob_store, dict.fromkeys(blobs, 0)
    keep_inline, keep_file = blob_store.keep_inline, blob_store.keep_file

    def refuse(blob):
        tries[blob] += 1
        raise OSError("the disk is ill")

    blob_store.keep_inline = lambda blob, *_: refuse(blob)
    blob_store.keep_file = lambda _, chunks, *__: refuse(chunks.id)
    cluster.add(3)
    await asyncio.sleep(20)
    assert 2 <= max(tries.values()) <= 3 * 6, "each of three holders, and ever more seldom"
    blob_store.keep_inline, blob_store.keep_file = keep_inline, keep_file
    await cluster.eventually(lambda: all_in_place(cluster, blobs), BACKOFF_S_MAX)
