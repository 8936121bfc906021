"""Handover of registers: which old replicas must have answered before a partition is complete."""

from types import SimpleNamespace
from typing import Any, cast

import pytest

from peerdisco_dht.calls import NOTHING
from peerdisco_dht.config import StorageConfig
from peerdisco_dht.keys import PARTITIONS
from peerdisco_dht.registers.handover import DONE, Handover
from peerdisco_dht.registers.messages import PartitionsPage
from tests.dht_storage.conftest import FixedMembers

pytestmark = pytest.mark.ci

FIRST, SECOND = 7, 8
NEW = ("me", "x", "y")
OLD = {FIRST: ("a", "b", "c"), SECOND: ("c", "d", "e")}


class OldReplicas:
    """Old replicas without registers; some of them are silent."""

    def __init__(self, *silent):
        self.silent = silent
        self.asked: list[str] = []
        self.handlers: dict[str, Any] = {}

    def serve(self, method, handler):
        self.handlers[method] = handler

    async def call(self, node, method, request, *, timeout_s):
        del method, request, timeout_s
        self.asked.append(node)
        if node in self.silent:
            raise TimeoutError
        return PartitionsPage(())


async def handed_over(replicas, alive):
    """The partitions that one pass of the first new replica completes."""
    layouts = SimpleNamespace(
        layout=SimpleNamespace(since=1),
        subscribe=lambda _callback: None,
        moving_partitions=lambda: tuple(OLD),
        register_set=lambda _partition: NEW,
        quorum_sets=lambda partition: (NEW, OLD[partition]),
    )
    members = FixedMembers("me", *alive)
    context = SimpleNamespace(
        me="me", layouts=layouts, epochs=replicas, members=members, config=StorageConfig()
    )
    handover = Handover(cast("Any", context), cast("Any", None))
    await handover._move_own_partitions()
    bits = int.from_bytes((await replicas.handlers[DONE]("x", NOTHING)).bits, "big")
    return {partition for partition in range(PARTITIONS) if bits >> partition & 1}


async def test_partitions_without_registers_are_handed_over_at_once():
    replicas = OldReplicas()
    assert await handed_over(replicas, ["a", "b", "c", "d", "e"]) == {FIRST, SECOND}


async def test_a_replica_counts_only_for_the_partitions_that_it_was_asked_about():
    """`c` seems dead: the first partition does not need it, the second has no majority without it.

    If its answer had counted for both, registers that only `b` knows would have been lost.
    """
    replicas = OldReplicas("b")
    assert await handed_over(replicas, ["a", "b", "e"]) == {SECOND}
    assert {*replicas.asked} == {"a", "b", "c", "d", "e"}
