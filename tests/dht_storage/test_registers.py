"""Registers and tags stay linearizable whatever the network does, and when the layout changes."""

import asyncio
import random

import msgspec
import pytest

from peerdisco_dht import (
    Forgotten,
    Layout,
    NoSuchTag,
    RemoveNodes,
    StorageConfig,
    Unavailable,
)
from peerdisco_dht.keys import partition_of_name
from peerdisco_dht.registers import quorum
from peerdisco_dht.registers.messages import AcceptorResponse, PartitionsRequest, Peek
from peerdisco_dht.registers.proposer import TIMEOUT_SHARE, Proposer
from peerdisco_dht.registers.rows import (
    NAMES,
    PAGE_ROWS,
    SCAN_ROWS,
    decode_row,
    encode_row,
    row_key,
)
from peerdisco_dht.registers.service import PARTITIONS
from tests.dht_storage.conftest import in_cluster

IMPATIENT = StorageConfig(
    call_timeout_s=0.05,
    transfer_timeout_s=0.3,
    operation_timeout_s=0.6,
    retry_s=0.1,
    repair_interval_s=60.0,
)


class History:
    """Appends that were acknowledged, and reads that must contain them."""

    def __init__(self):
        self.acknowledged: list[str] = []
        self.attempted: list[str] = []
        self.failed = 0
        self.reads = 0

    async def appender(self, cluster, number, tag, until, nodes):
        """Append one thing after another, repeating what went unanswered."""
        count = 0
        rng = random.Random(f"{cluster.seed}/{number}")
        while asyncio.get_running_loop().time() < until:
            count += 1
            item = f"{number}-{count}"
            self.attempted.append(item)
            for _ in range(3):
                tags = cluster.nodes[rng.choice(nodes)].storage.tags
                try:
                    await tags.append(tag, [[item]], op_id=(f"client-{number}", count))
                except Unavailable, Forgotten:
                    self.failed += 1
                else:
                    self.acknowledged.append(item)
                    break
            await asyncio.sleep(rng.uniform(0, 0.01))

    async def reader(self, cluster, number, tag, until):
        """Every read contains all that was acknowledged before it began."""
        while asyncio.get_running_loop().time() < until:
            await asyncio.sleep(0.05)
            before = list(self.acknowledged)
            try:
                seen = await items(cluster, number, tag)
            except NoSuchTag:
                seen = []
            except Unavailable:
                continue
            assert set(before) <= set(seen), set(before) - set(seen)
            self.reads += 1

    def check(self, final):
        lost = set(self.acknowledged) - set(final)
        assert not lost, f"lost {sorted(lost)}"
        assert len(final) == len(set(final)), "something was appended twice"
        assert set(final) <= set(self.attempted)
        place = {item: index for index, item in enumerate(reversed(final))}
        for client in {item.split("-")[0] for item in self.acknowledged}:
            mine = [place[i] for i in self.acknowledged if i.split("-")[0] == client]
            assert mine == sorted(mine), "a client's appends changed order"


async def items(cluster, number, tag):
    found = await cluster[number].storage.tags.get(tag)
    return [urls[0] for urls in found.urls]


async def partitions(cluster, until, *, crashes=True):
    """Cut nodes off, lose messages and crash nodes, again and again."""
    rng = cluster.rng
    while asyncio.get_running_loop().time() < until:
        await asyncio.sleep(rng.uniform(0.2, 0.6))
        if crashes and rng.random() < 0.3:
            name = rng.choice(list(cluster.nodes))
            await cluster.crash(name)
            await asyncio.sleep(rng.uniform(0.1, 0.5))
            cluster.start(name).storage.adopt(cluster.layout)
        else:
            away = rng.sample(cluster.ids, rng.choice([1, 2]))
            cluster.network.island = dict.fromkeys(away, 1)
            await asyncio.sleep(rng.uniform(0.2, 0.8))
        cluster.network.island = {}


async def detector(cluster, until):
    """A failure detector with a delay of 300 ms."""
    while asyncio.get_running_loop().time() < until + 2:
        await asyncio.sleep(0.3)
        for node in cluster.network.up.values():
            node.known_dead = [
                other
                for other in cluster.ids
                if other not in cluster.network.up or not cluster.network.reaches(node.id, other)
            ]


async def together(*work):
    async def one(each):
        await each

    async with asyncio.TaskGroup() as group:
        for each in work:
            group.create_task(one(each))


@pytest.mark.parametrize("seed", [2, pytest.param(1, marks=pytest.mark.slow)])
def test_no_append_is_lost_or_doubled_under_partitions_crashes_and_loss(world, seed):
    async def story(cluster):
        history = History()
        until = asyncio.get_running_loop().time() + 2
        cluster.network.loss = 0.01
        await together(
            *(history.appender(cluster, n, "hot", until, [f"n{n % 5}"]) for n in range(8)),
            *(history.reader(cluster, n, "hot", until) for n in (0, 3)),
            partitions(cluster, until),
            detector(cluster, until),
        )
        cluster.network.loss = 0.0
        await asyncio.sleep(2)
        history.check(await items(cluster, 0, "hot"))
        assert len(history.acknowledged) > 200
        assert history.reads > 10

    world(story, 5, seed=seed, config=IMPATIENT)


@pytest.mark.parametrize("seed", [4, pytest.param(5, marks=pytest.mark.slow)])
def test_changes_of_the_layout_under_load_lose_nothing(world, seed):
    async def story(cluster):
        for number in range(3, 7):
            cluster.start(f"n{number}")
        tags = [f"tag-{number}" for number in range(3)]
        histories = {tag: History() for tag in tags}
        loop = asyncio.get_running_loop()
        until = loop.time() + 4.5
        cluster.network.loss = 0.005

        async def change():
            await asyncio.sleep(1)
            cluster.add(3)
            await asyncio.sleep(0.3)
            cluster.add(4, 5)
            await cluster.hand_over()
            cluster.change(RemoveNodes((cluster[0].id, cluster[1].id)))
            await asyncio.sleep(0.2)
            cluster.add(6)
            await cluster.hand_over()

        await together(
            *(
                histories[tag].appender(cluster, n, tag, until, list(cluster.nodes))
                for n, tag in enumerate(tags * 2)
            ),
            partitions(cluster, until - 1, crashes=False),
            detector(cluster, until),
            change(),
        )
        cluster.network.loss = 0.0
        await asyncio.sleep(1)
        assert [n.id for n in cluster.layout.nodes] == sorted(
            cluster[n].id for n in (2, 3, 4, 5, 6)
        )
        await cluster.crash("n0")
        await cluster.crash("n1")
        acknowledged = 0
        for tag in tags:
            histories[tag].check(await items(cluster, 6, tag))
            acknowledged += len(histories[tag].acknowledged)
        assert acknowledged > 400

    world(story, 3, seed=seed, config=IMPATIENT)


@pytest.mark.ci
@in_cluster(3)
async def test_a_layout_spreads_with_the_calls_that_need_it(cluster):
    await cluster[0].storage.tags.append("a", [["1"]])
    stranger = cluster.start("n3")
    await stranger.storage.wait_started()
    with pytest.raises(Unavailable):
        await stranger.storage.tags.get("a")
    cluster.network.island = {cluster[1].id: 1}
    cluster.add(3)
    assert cluster[1].storage.layout.epoch == 1
    cluster.network.island = {}
    await cluster[1].storage.tags.append("a", [["2"]])
    assert cluster[1].storage.layout == cluster.layout
    assert await items(cluster, 3, "a") == ["2", "1"]


@in_cluster(3)
async def test_a_layout_survives_a_restart(cluster):
    await asyncio.sleep(1)
    await cluster.crash("n0")
    assert cluster.start("n0").storage.layout == cluster.layout != Layout()


@pytest.mark.ci
@in_cluster(5)
async def test_of_many_creators_one_wins_and_all_agree(cluster):
    values: list[bytes] = []

    async def create(number):
        registers = cluster[number % 5].storage.registers
        values.append(await registers.create("job", f"{number}".encode()))

    await together(*(create(number) for number in range(20)))
    assert len(set(values)) == 1
    found = await cluster[3].storage.registers.read("job")
    assert found is not None
    assert (found.version, found.value) == (1, values[0])


@pytest.mark.ci
@in_cluster(3)
async def test_compare_and_set_takes_the_expected_version_only(cluster):
    registers = cluster[0].storage.registers
    assert await registers.read("x") is None
    assert not await registers.compare_and_set("x", 3, b"no")
    assert await registers.compare_and_set("x", 0, b"one")
    assert not await registers.compare_and_set("x", 0, b"no")
    assert await registers.compare_and_set("x", 1, b"two")
    await registers.delete("x")
    await registers.delete("x")
    assert await registers.read("x") is None
    assert await registers.create("x", b"three") == b"three"
    found = await cluster[1].storage.registers.read("x")
    assert found is not None
    assert (found.version, found.value) == (4, b"three")


@pytest.mark.parametrize("nodes", [1, 2, 3])
def test_a_minority_refuses_writes_and_offers_stale_reads(world, nodes):
    async def story(cluster):
        await cluster[0].storage.tags.append("a", [["1"]])
        for number in range(1, nodes):
            await cluster.crash(f"n{number}")
        tags = cluster[0].storage.tags
        if nodes == 1:
            assert (await tags.append("a", [["2"]])).version == 2
            return
        with pytest.raises(Unavailable) as failure:
            await tags.append("a", [["2"]])
        assert failure.value.unknown
        with pytest.raises(Unavailable):
            await tags.get("a")
        # The refused write may still be decided either way, so a stale read may show it.
        assert ("1",) in (await tags.get("a", stale_ok=True)).urls

    world(story, nodes)


@pytest.mark.ci
@in_cluster(3, config=StorageConfig())
async def test_a_read_without_a_majority_fails_long_before_a_write_does(cluster):
    await cluster[0].storage.tags.append("a", [["1"]])
    await cluster.crash("n1")
    await cluster.crash("n2")
    with pytest.raises(Unavailable):
        async with asyncio.timeout(cluster.config.operation_timeout_s / 2):
            await cluster[0].storage.tags.get("a")


@pytest.mark.quick
@in_cluster(0)
async def test_without_a_layout_requests_fail_at_once(cluster):
    tags = cluster.start("n0").storage.tags
    for stale_ok in (False, True):
        with pytest.raises(Unavailable, match="not received the storage layout"):
            await tags.get("a", stale_ok=stale_ok)


@pytest.mark.ci
@in_cluster(3)
async def test_one_of_three_nodes_may_be_lost(cluster):
    await cluster[0].storage.tags.append("a", [["1"]])
    await cluster.crash("n1")
    await cluster[2].storage.tags.append("a", [["2"]])
    await cluster.crash("n0")
    cluster.start("n1")
    await cluster[1].storage.wait_started()
    assert await items(cluster, 1, "a") == ["2", "1"]


@pytest.mark.ci
@in_cluster(3)
async def test_many_appends_at_once_share_rounds(cluster):
    async def append(number):
        await cluster[number % 3].storage.tags.append("hot", [[str(number)]])

    await append(0)
    before = cluster.network.calls["dht/register/accept"]
    await together(*(append(number) for number in range(1, 201)))
    assert len(await items(cluster, 0, "hot")) == 201
    assert cluster.network.calls["dht/register/accept"] - before < 60


@pytest.mark.ci
@in_cluster(3)
async def test_an_operation_in_steady_state_takes_one_round(cluster):
    tags = cluster[0].storage.tags
    await tags.append("a", [["1"]])
    before = dict(cluster.network.calls)
    await tags.append("a", [["2"]])
    # One call to each of the others; the own acceptor needs none.
    assert cluster.network.calls["dht/register/accept"] - before["dht/register/accept"] == 2
    before = dict(cluster.network.calls)
    await tags.get("a")
    assert cluster.network.calls["dht/register/accept"] - before["dht/register/accept"] == 2
    assert cluster.network.calls.get("dht/register/submit") == before.get("dht/register/submit")


@in_cluster(3)
async def test_a_new_register_takes_one_round_too(cluster):
    for number in range(20):
        cluster.network.calls.clear()
        await cluster[0].storage.tags.append(f"new:{number}", [["1"]])
        assert cluster.network.calls["dht/register/accept"] == 2
        tag = await cluster[1].storage.tags.get(f"new:{number}")
        assert (tag.version, tag.urls) == (1, (("1",),))


@pytest.mark.ci
@in_cluster(3)
async def test_a_new_register_does_not_wait_for_a_replica_that_is_known_to_be_down(cluster):
    loop = asyncio.get_running_loop()
    cluster.network.island = {cluster[0].id: 1}
    began = loop.time()  # The clock is virtual.
    await cluster[1].storage.registers.create("job", b"new")
    assert loop.time() - began < cluster.config.hedge_s


@pytest.mark.ci
@in_cluster(3)
async def test_a_register_is_created_while_a_replica_is_down_which_then_learns_of_it(cluster):
    """A node without the register proposes in round 0, is refused, and then reads the register."""
    names = [f"away:{number}" for number in range(12)]
    await cluster.crash("n0")
    for name in names:
        await cluster[1].storage.tags.append(name, [["first"]])
    cluster.start("n0")
    cluster[0].storage.adopt(cluster.layout)
    await cluster[0].storage.wait_started()
    for name in names:
        await cluster[0].storage.tags.append(name, [["second"]])
        tag = await cluster[2].storage.tags.get(name)
        assert tag.urls == (("second",), ("first",))


@pytest.mark.ci
@in_cluster(3, config=StorageConfig(call_timeout_s=2.0, operation_timeout_s=8.0))
async def test_a_silent_replica_does_not_delay_the_retry_after_a_refusal(cluster):
    """A node that was away proposes too low a ballot while another acceptor is down."""
    loop, island = asyncio.get_running_loop(), cluster.network.island
    await cluster[0].storage.tags.append("a", [["first"]])
    for gone, away in ((0, 1), (1, 2), (2, 0)):
        island[cluster[away].id] = 1
        for number in range(2):
            await cluster[gone].storage.tags.append("a", [[f"{gone}-{number}"]])
        await asyncio.sleep(2 * cluster.config.call_timeout_s)  # calls under way end
        island.clear()
        island[cluster[gone].id] = 1
        began = loop.time()
        await cluster[away].storage.tags.append("a", [[f"{away}-2"]])
        assert loop.time() - began < TIMEOUT_SHARE * cluster.config.call_timeout_s
        await asyncio.sleep(2 * cluster.config.call_timeout_s)
        island.clear()
    assert len(await items(cluster, 0, "a")) == 10


@pytest.mark.ci
@in_cluster(3)
async def test_of_many_concurrent_creators_of_a_register_none_is_lost(cluster, monkeypatch):
    # Each node believes that it alone lives, and so coordinates by itself, beginning in round 0.
    monkeypatch.setattr(Proposer, "_are_all_usable", lambda *_: True)
    for node in cluster.nodes.values():
        node.known_dead = [other for other in cluster.ids if other != node.id]
    for turn in range(5):

        async def append(number):
            await cluster[number].storage.tags.append(f"race:{turn}", [[str(number)]])  # noqa: B023 - awaited within the turn

        await together(*map(append, range(3)))
        tag = await cluster[0].storage.tags.get(f"race:{turn}")
        assert sorted(urls[0] for urls in tag.urls) == ["0", "1", "2"]


def test_the_same_seed_gives_the_same_run(world):
    traces: list[tuple[list[str], float, dict[str, int]]] = []

    async def story(cluster):
        history = History()
        loop = asyncio.get_running_loop()
        until = loop.time() + 0.7
        cluster.network.loss = 0.02
        await together(
            *(history.appender(cluster, n, "hot", until, list(cluster.nodes)) for n in range(4)),
            partitions(cluster, until),
        )
        traces.append((history.acknowledged, loop.time(), dict(cluster.network.calls)))

    world(story, 4, seed=9, config=IMPATIENT)
    world(story, 4, seed=9, config=IMPATIENT)
    assert traces[0] == traces[1]
    assert len(traces[0][0]) > 50


async def move_house(cluster):
    """Move everything from the nodes 0, 1, 2 to the nodes 3, 4, 5."""
    for number in (3, 4, 5):
        cluster.start(f"n{number}")
        await cluster[number].storage.wait_started()
    cluster.add(3, 4, 5)
    cluster.change(RemoveNodes(tuple(cluster[number].id for number in range(3))))
    await cluster.hand_over()


@in_cluster(3)
async def test_idle_registers_are_handed_over_too(cluster):
    names = [f"quiet-{number}" for number in range(60)]
    for number, name in enumerate(names):
        await cluster[number % 3].storage.tags.append(name, [[name]])
    await cluster[0].storage.tags.delete(names.pop())
    await move_house(cluster)
    for number in range(3):
        await cluster.crash(f"n{number}")
    for number, name in enumerate(names):
        assert await items(cluster, 3 + number % 3, name) == [name]
    assert (await cluster[4].storage.tags.list(limit=999)).names == tuple(sorted(names))


@in_cluster(3)
async def test_a_node_that_missed_a_change_cannot_write_to_the_old_replicas(cluster):
    for number in range(8):
        await cluster[0].storage.tags.append(f"t{number}", [["before"]])
    cluster.network.island = {cluster[0].id: 1}
    await move_house(cluster)
    assert cluster[0].storage.layout.epoch == 1
    cluster.network.island = {}
    for number in range(8):
        await cluster[0].storage.tags.append(f"t{number}", [["after"]])
        assert await items(cluster, 4, f"t{number}") == ["after", "before"]
    assert cluster[0].storage.layout == cluster.layout


@in_cluster(3)
async def test_a_replica_that_returns_does_not_undo_acknowledged_writes(cluster, monkeypatch):
    """Alone it accepted its own proposals of round 0; the others made the same tags meanwhile."""
    monkeypatch.setattr(Proposer, "_are_all_usable", lambda *_: True)
    names = [f"t{number}" for number in range(16)]

    async def fail(name):
        with pytest.raises(Unavailable):
            await cluster[0].storage.tags.append(name, [["never acknowledged"]])

    cluster.network.island = {cluster[0].id: 1}
    await together(*map(fail, names))
    cluster.start("n3")
    await cluster[3].storage.wait_started()
    cluster.add(3)
    cluster.change(RemoveNodes((cluster[0].id,)))
    await cluster.hand_over()
    for name in names:
        await cluster[1].storage.tags.append(name, [["acknowledged"]])
    cluster.network.island = {}
    cluster.add(0)
    cluster.change(RemoveNodes((cluster[3].id,)))
    await cluster.hand_over()
    for name in names:
        assert "acknowledged" in await items(cluster, 2, name)


@in_cluster(6)
async def test_a_handover_asks_each_old_replica_once_for_all_its_registers(cluster):
    """Partitions share their old replica sets in dozens of combinations: those cost no calls."""
    await cluster[0].storage.tags.append("t", [["x"]])
    cluster.start("n6")
    await cluster[6].storage.wait_started()
    cluster.network.calls.clear()
    cluster.add(6)
    await cluster.hand_over()
    old, new = 6, 7
    assert 0 < cluster.network.calls[PARTITIONS.name] <= old * new


@pytest.mark.ci
@in_cluster(1)
async def test_registers_of_some_partitions_are_listed_page_by_page(cluster):
    """Also when there are others between them, and more than a page of each."""
    rows = cluster[0].storage._rows
    names = [f"r/{number}" for number in range(4 * PAGE_ROWS)]
    cluster[0].log.fill({row_key(name): b"" for name in names})
    for chosen in (range(0, 4096, 2), range(0, 4096, 100), (7,), (4095,), ()):
        told: list[str] = []
        wanted, after, pages = tuple(chosen), b"", 0
        while pages == 0 or after:
            page = await rows.list_partitions(PartitionsRequest(wanted, after))
            told, after, pages = [*told, *page.names], page.after, pages + 1
        expected = sorted(row_key(n) for n in names if partition_of_name(n) in wanted)
        assert expected == [row_key(name) for name in told]
        assert pages <= 1 + len(told) // PAGE_ROWS


@pytest.mark.quick
@in_cluster(1)
async def test_listing_registers_yields_to_the_event_loop(cluster, monkeypatch):
    store, at_once = cluster[0].log, [0]
    store.fill({row_key(f"r/{number}"): b"" for number in range(PAGE_ROWS)})
    scan = store.scan

    def counted(start, end, *, limit=1000):
        at_once[-1] += limit
        asyncio.get_running_loop().call_soon(at_once.append, 0)
        return scan(start, end, limit=limit)

    monkeypatch.setattr(store, "scan", counted)
    request = PartitionsRequest(tuple(range(0, 4096, 16)))
    await cluster[0].storage._rows.list_partitions(request)
    assert max(at_once) == SCAN_ROWS


@pytest.mark.parametrize("is_readable", [True, False])
@pytest.mark.parametrize("corrupt", range(3))
@in_cluster(3)
async def test_a_corrupt_value_on_one_disk_changes_nothing_and_is_replaced(
    cluster, *, corrupt, is_readable
):
    registers = [node.storage.registers for node in cluster.nodes.values()]
    await registers[0].create("x", b"first")
    await registers[0].compare_and_set("x", 1, b"agreed")
    await asyncio.sleep(1)
    rows, key = cluster[corrupt].log.rows, row_key("r/x")
    row = decode_row(key, rows[key])
    value = row.value.replace(b"agr", b"ugr") if is_readable else b"\xff" + row.value[1:]
    rows[key] = encode_row(key, msgspec.structs.replace(row, value=value))
    cluster[corrupt].storage._rows._cached.clear()
    for number in range(3):
        found = await registers[number].read("x")
        assert found is not None
        assert found.value == b"agreed"
    for number in range(3):
        assert await registers[number].compare_and_set("x", 2 + number, b"agreed")
    await asyncio.sleep(1)
    assert b"agreed" in decode_row(key, rows[key]).value


@pytest.mark.ci
@pytest.mark.parametrize("corrupt", range(3))
@in_cluster(3)
async def test_corrupt_promise_disables_only_that_register_on_that_node(cluster, corrupt):
    for name in ("x", "y"):
        await cluster[0].storage.registers.create(name, b"first")
    await asyncio.sleep(1)
    cluster[corrupt].log.rows[row_key("r/x")] = b"\xff"
    for name in cluster.nodes:
        await cluster.crash(name)
    for name in list(cluster.nodes):
        cluster.start(name).storage.adopt(cluster.layout)
    await asyncio.sleep(1)
    for number, node in enumerate(cluster.nodes.values()):
        for name in ("x", "y"):
            assert await node.storage.registers.compare_and_set(name, 1 + number, b"next")


@pytest.mark.quick
@pytest.mark.parametrize("corrupt", range(3))
@in_cluster(3)
async def test_a_tag_is_listed_although_one_node_cannot_read_its_entry(cluster, corrupt):
    await cluster[0].storage.tags.append("tag", [["raw://x"]])
    await asyncio.sleep(1)
    cluster[corrupt].log.rows[NAMES + b"t/tag"] = b"\xff"
    assert (await cluster[0].storage.tags.list()).names == ("tag",)


@pytest.mark.ci
@in_cluster(1)
async def test_every_flipped_bit_in_a_row_is_detected(cluster):
    await cluster[0].storage.registers.create("x", b"first")
    await asyncio.sleep(1)
    [before] = await cluster[0].storage._rows.respond([Peek("r/x")])
    rows, key = cluster[0].log.rows, row_key("r/x")
    whole = rows[key]
    for bit in range(8 * len(whole)):
        flipped = bytearray(whole)
        flipped[bit // 8] ^= 1 << bit % 8
        rows[key] = bytes(flipped)
        [after] = await cluster[0].storage._rows.respond([Peek("r/x")])
        assert after.value != before.value
        assert not after.granted or after.accepted == before.accepted


@pytest.mark.quick
@in_cluster(3)
async def test_one_good_value_outranks_two_corrupt_ones(cluster):
    await cluster[0].storage.registers.create("x", b"first")
    assert await cluster[0].storage.registers.compare_and_set("x", 1, b"second")
    await asyncio.sleep(1)
    for name in list(cluster.nodes):
        await cluster.crash(name)
        cluster.start(name).storage.adopt(cluster.layout)
    key = row_key("r/x")
    for number in (1, 2):
        rows = cluster[number].log.rows
        rows[key] = rows[key].replace(b"second", b"sekond")
    for number in range(3):
        found = await cluster[number].storage.registers.read("x")
        assert found is not None
        assert found.value == b"second"
    assert await cluster[1].storage.registers.compare_and_set("x", 2, b"third")


@pytest.mark.ci
@in_cluster(3)
async def test_a_corrupt_value_is_replaced_by_the_next_one(cluster):
    registers = cluster[0].storage.registers
    await registers.create("x", b"first")
    await asyncio.sleep(1)
    rows, key = cluster[2].log.rows, row_key("r/x")
    rows[key] = rows[key].replace(b"first", b"fhrst")
    cluster[2].storage._rows._cached.clear()
    assert await registers.compare_and_set("x", 1, b"next")
    await asyncio.sleep(1)
    await cluster.crash("n1")
    found = await registers.read("x")
    assert found is not None
    assert found.value == b"next"


@pytest.mark.quick
@in_cluster(1)
async def test_a_corrupt_row_is_not_returned_and_hides_no_other(cluster):
    """Collections read many registers in one request."""
    for name in ("x", "y"):
        await cluster[0].storage.registers.create(name, b"first")
    await asyncio.sleep(1)
    cluster[0].log.rows[row_key("r/x")] = b"\xff"
    corrupt, whole = await cluster[0].storage._rows.respond([Peek("r/x"), Peek("r/y")])
    assert b"first" in whole.value
    sets = (("a", "b", "c"),)
    assert quorum.find_chosen({"a": corrupt, "b": AcceptorResponse(granted=True)}, sets) is None, (
        "not absent"
    )
    assert quorum.find_chosen({"a": corrupt}, (("a",),)) is None
    with pytest.raises(Unavailable):
        await cluster[0].storage.registers._router.read_stale("r/x")


@pytest.mark.ci
@pytest.mark.parametrize("flip", [0x80, 0x01])
@in_cluster(3)
async def test_corrupt_name_does_not_abort_listings_or_handovers(cluster, flip):
    """Nor collections, which read all registers too; it may still look like a name."""
    for number in range(5):
        await cluster[0].storage.tags.append(f"tag{number}", [["raw://x"]])
    await asyncio.sleep(1)
    log = cluster[0].log
    for key in (row_key("t/tag2"), NAMES + b"t/tag3"):
        place = len(key) - len(b"t/tag2")  # the first letter is the kind of register
        corrupt = key[:place] + bytes([key[place] ^ flip]) + key[place + 1 :]
        log.fill({corrupt: log.rows.pop(key)})
    assert len((await cluster[0].storage.tags.list()).names) == 5
    assert not (await cluster[0].storage.collector.collect()).failed
    cluster.start("n3")
    cluster.add(3)
    await cluster.hand_over()
    assert len((await cluster[3].storage.tags.list()).names) == 5
