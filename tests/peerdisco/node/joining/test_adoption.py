"""An empty data directory can move to another cluster; one with data cannot."""

import pytest

from peerdisco.errors import ConfigurationError, JoinRefused
from peerdisco.host.machine import host_machine
from peerdisco.node.joining.adoption import (
    INTENT_PATH,
    STORES,
    Intent,
    adopt,
    finish_adoption,
    holds_data,
)
from peerdisco.node.joining.identity import KEY_PATH, load_identity, load_secret, save_secret
from peerdisco.node.joining.seed_joiner import ROSTER_PATH, SEEDS_PATH, Seeds
from peerdisco.security.secrets import ClusterSecret
from peerdisco_common.codec import decode, encode

pytestmark = pytest.mark.ci

OURS, THEIRS = ClusterSecret(bytes(32)), ClusterSecret(bytes(range(32)))
SEEDS = (("10.0.0.1", 8990),)


@pytest.fixture
def machine(tmp_path):
    with host_machine(tmp_path) as machine:
        yield machine


async def put(machine, name, *keys):
    store = machine.open_store(name)
    await store.commit([(key, b"value") for key in keys])
    await store.close()


async def keys(machine):
    found: list[bytes] = []
    for name in STORES:
        store = machine.open_store(name)
        found += [key for key, _ in store.scan(b"", b"\xff")]
        await store.close()
    return found


async def test_a_new_directory_joins_at_once(machine):
    await adopt(machine, THEIRS, SEEDS)
    assert await load_secret(machine.disk) == THEIRS
    assert SEEDS == decode(await machine.disk.read(SEEDS_PATH), Seeds).addresses
    assert await machine.disk.size(INTENT_PATH) is None


@pytest.mark.quick
async def test_leaving_an_empty_cluster_deletes_its_layout_group(machine):
    await save_secret(machine.disk, OURS)
    await machine.disk.write(ROSTER_PATH, b"old friends")
    await put(machine, "log", b"raft/layout/hard", b"raft/layout/log/1", b"dht/layout")
    assert not await holds_data(machine)
    await adopt(machine, THEIRS, SEEDS)
    assert [] == await keys(machine)
    assert await machine.disk.size(ROSTER_PATH) is None


@pytest.mark.parametrize(
    ("store", "key"),
    [("log", b"dht/register/00/t/x"), ("log", b"raft/job/x/hard"), ("index", b"dht/blob/x")],
)
async def test_a_node_with_data_cannot_join_another_cluster(machine, store, key):
    await save_secret(machine.disk, OURS)
    await put(machine, "log", b"raft/layout/hard")
    await put(machine, store, key)
    with pytest.raises(JoinRefused, match="holds data of another cluster"):
        await adopt(machine, THEIRS, SEEDS)
    assert await load_secret(machine.disk) == OURS
    assert sorted([b"raft/layout/hard", key]) == sorted(await keys(machine))


async def test_an_interrupted_change_is_completed(machine):
    await save_secret(machine.disk, OURS)
    await put(machine, "log", b"raft/layout/hard")
    await machine.disk.write(INTENT_PATH, encode(Intent(THEIRS.raw, SEEDS)))
    await finish_adoption(machine)
    assert await load_secret(machine.disk) == THEIRS
    assert [] == await keys(machine)
    await finish_adoption(machine)


@pytest.mark.parametrize("cut", [False, True])
async def test_a_node_that_changes_clusters_gets_a_new_identity(machine, cut):
    """Machines that are copies of one image must not join as the same node."""
    before = await load_identity(machine.disk, machine.entropy)
    if cut:
        await machine.disk.write(INTENT_PATH, encode(Intent(THEIRS.raw, SEEDS)))
        await machine.disk.remove(KEY_PATH)
        await finish_adoption(machine)
    else:
        await adopt(machine, THEIRS, SEEDS)
    after = await load_identity(machine.disk, machine.entropy)
    assert before.node_id != after.node_id
    assert (THEIRS, 1) == (after.secret, after.generation)


async def test_a_damaged_intent_is_refused(machine):
    await machine.disk.write(INTENT_PATH, b"nonsense")
    with pytest.raises(ConfigurationError, match="adopting"):
        await finish_adoption(machine)
