"""The register checker releases an acceptor from its promises only if outdated rows are wiped."""

import asyncio
from types import SimpleNamespace

import pytest

from peerdisco_dht.registers.messages import Ballot, Prepare
from peerdisco_sim.checkers.registers import RegisterChecker

pytestmark = pytest.mark.ci

BROKEN = ["T1 promise broken"]


class CarelessRows:
    """An acceptor that grants every request, once its disk has synced."""

    def __init__(self, is_outdated):
        self.is_outdated = is_outdated

    async def respond(self, requests):
        await asyncio.sleep(0)
        return [SimpleNamespace(granted=True) for _ in requests]

    async def rewrite(self, changed):
        pass

    async def wipe_if_outdated(self):
        pass


def observe(rows):
    """Attach a checker to a node with these rows, and return the list of violated rules."""
    layouts = SimpleNamespace(epoch=1, layout=SimpleNamespace(previous=()))
    storage = SimpleNamespace(_rows=rows, _layouts=layouts)
    node = SimpleNamespace(identity=SimpleNamespace(node_id="a"), storage=storage)
    violations = []
    arena = SimpleNamespace(
        observe=lambda observer: observer("n1", node),
        name_of=lambda node_id: "n1",
        fail=lambda rule, *_: violations.append(rule),
    )
    RegisterChecker(arena).begin()
    return violations


async def promise(rows, round_number):
    await rows.respond([Prepare("tag", Ballot(round_number, "proposer"))])


@pytest.mark.parametrize(("is_outdated", "expected"), [(True, []), (False, BROKEN)])
async def test_a_wipe_deletes_a_promise_that_is_still_being_synced(is_outdated, expected):
    rows = CarelessRows(is_outdated)
    violations = observe(rows)
    syncing = asyncio.create_task(promise(rows, 5))
    await asyncio.sleep(0)
    assert not syncing.done()
    await rows.wipe_if_outdated()
    await syncing
    await promise(rows, 2)
    assert violations == expected


async def test_a_promise_after_a_wipe_must_be_kept():
    rows = CarelessRows(is_outdated=True)
    violations = observe(rows)
    await rows.wipe_if_outdated()
    await promise(rows, 5)
    await promise(rows, 2)
    assert violations == BROKEN
