"""The list of tokens on real registers, in virtual time, with partitions and crashes."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace

from peerdisco.node.access import token_list
from peerdisco.node.access.token_list import PLAIN_MAX, ListFull, TokenEntry, TokenList, Unconfirmed
from peerdisco.security.tokens import BadToken, Grant
from tests.dht_storage.conftest import in_cluster

pytestmark = pytest.mark.ci

FAR = 2 * 10**9
STRICT, PLAIN = Grant("strict", FAR, is_strict=True), Grant("plain", FAR, is_strict=False)


class Files(dict):
    async def size(self, path):
        return len(self[path]) if path in self else None

    async def read(self, path):
        return self[path]

    async def write(self, path, data):
        self[path] = data


@asynccontextmanager
async def running(cluster, number, files=None):
    registers = cluster[number].storage.registers
    tokens = TokenList(registers, Files() if files is None else files, lambda: cluster.wall_time())
    task = asyncio.ensure_future(tokens.run())
    yield tokens
    assert not task.done()
    task.cancel()


def entry(grant, **more):
    return TokenEntry(grant.id, "client", grant.expires_at, strict=grant.is_strict, **more)


def now():
    return asyncio.get_running_loop().time()


async def verdict(tokens, grant):
    try:
        await tokens.check(grant)
    except BadToken:
        return "revoked"
    except Unconfirmed:
        return "503"
    return "ok"


@pytest.mark.parametrize("pause_s", [0.1, 1.9, 3.9, 5.0, 100.0])
@pytest.mark.parametrize("grant", [STRICT, PLAIN])
@in_cluster()
async def test_a_revocation_holds_elsewhere_within_five_seconds(cluster, grant, pause_s):
    async with running(cluster, 0) as here, running(cluster, 1) as there:
        assert await verdict(there, grant) == "ok"
        await here.revoke(entry(grant, revoked=True))
        revoked_at = now()
        assert await verdict(here, grant) == "revoked"
        while await verdict(there, grant) == "ok":
            assert now() < revoked_at + 5
            await asyncio.sleep(pause_s)


@in_cluster()
async def test_a_node_that_is_cut_off_serves_strict_tokens_for_a_minute(cluster):
    """Only one request waits. Once the node is back, it knows of a revocation in time."""
    async with running(cluster, 0) as cut, running(cluster, 1) as other:
        assert await verdict(cut, STRICT) == "ok"
        cluster.network.island[cluster[0].id] = 1
        began_at, waits = now(), 0
        for at in range(5, 80, 7):
            await asyncio.sleep(began_at + at - now())
            assert await verdict(cut, STRICT) == ("ok" if at < 60 else "503")
            assert await verdict(cut, PLAIN) == "ok"
            waits += now() > began_at + at + 0.1
        assert waits == 1
        await other.revoke(entry(PLAIN, revoked=True))
        cluster.network.island.clear()
        await asyncio.sleep(5)
        assert [await verdict(cut, one) for one in (STRICT, PLAIN)] == ["ok", "revoked"]


@pytest.mark.quick
@in_cluster()
async def test_revocations_survive_restarts(cluster):
    files = Files()
    async with running(cluster, 0, files) as tokens:
        await tokens.revoke(entry(PLAIN, revoked=True))
    for name in ("n0", "n1", "n2"):
        await cluster.crash(name)
    cluster.start("n0")
    async with running(cluster, 0, files) as alone:
        assert [await verdict(alone, one) for one in (STRICT, PLAIN)] == ["503", "revoked"]
    await cluster.start("n1").storage.wait_started()
    async with running(cluster, 1) as other:
        assert [await verdict(other, one) for one in (STRICT, PLAIN)] == ["ok", "revoked"]


@pytest.mark.parametrize("dead", ["n1", "n2"])
@in_cluster()
async def test_one_dead_node_of_three_locks_nobody_out(cluster, dead):
    async with running(cluster, 0) as tokens:
        await tokens.add(entry(STRICT))
        await cluster.crash(dead)
        await asyncio.sleep(100)
        assert await verdict(tokens, STRICT) == "ok"


@in_cluster()
async def test_plain_tokens_need_no_majority_and_do_not_fill_the_list(cluster):
    async with running(cluster, 0) as tokens:
        await tokens.add(entry(STRICT))
        await tokens.add(replace(entry(PLAIN), id="session", kind="session"))
        for number in range(PLAIN_MAX + 5):
            await tokens.add(replace(entry(PLAIN), id=str(number)))
        listed = [one.id for one in await tokens.entries()]
        assert listed == ["strict", "session", *map(str, range(5, PLAIN_MAX + 5))]
        cluster.network.island[cluster[0].id] = 1
        began_at = now()
        for number in range(2000):
            await tokens.add(replace(entry(PLAIN), id=f"more-{number}"))
        assert now() < began_at + 10
        with pytest.raises(Unconfirmed, match="majority"):
            await tokens.add(replace(entry(STRICT), id="another"))


@pytest.mark.quick
@in_cluster()
async def test_a_full_list_still_revokes_and_empties_with_time(cluster, monkeypatch):
    monkeypatch.setattr(token_list, "ENTRIES_MAX", 1)
    later = replace(entry(STRICT), id="later", expires_at=2 * FAR)
    async with running(cluster, 0) as tokens:
        await tokens.add(entry(STRICT))
        with pytest.raises(ListFull):
            await tokens.add(later)
        await tokens.revoke(entry(STRICT, revoked=True))
        cluster.wall_time = lambda: FAR + 2 * 86400
        await tokens.add(later)
        assert await tokens.entries() == [later]


@in_cluster()
async def test_changes_at_several_nodes_are_all_kept(cluster):
    async with running(cluster, 0) as one, running(cluster, 1) as other:
        ids = [str(number) for number in range(20)]
        await asyncio.gather(
            *((one, other)[int(id_) % 2].add(replace(entry(STRICT), id=id_)) for id_ in ids)
        )
        assert sorted(each.id for each in await one.entries()) == sorted(ids)


@in_cluster()
async def test_requests_share_reads_and_an_idle_node_makes_none(cluster, monkeypatch):
    registers, reads = cluster[0].storage.registers, []
    read = registers.read
    monkeypatch.setattr(registers, "read", lambda key: reads.append(key) or read(key))
    async with running(cluster, 0) as tokens:
        await asyncio.sleep(30)
        await asyncio.gather(*(tokens.check(STRICT) for _ in range(100)))
        await asyncio.sleep(100)
    assert reads == [token_list.KEY]
