"""REST of the storage: layout, quotas, usage and scrubs."""

from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from peerdisco.node.api.storage.upkeep import StorageApi
from peerdisco_common.codec import encode
from peerdisco_common.rest.errors import Conflict
from peerdisco_common.rest.upkeep import LayoutAction, LayoutRequest
from peerdisco_dht import (
    AddNodes,
    GiveUp,
    Inventory,
    LayoutMachine,
    NodeInventory,
    NodeState,
    RemoveNodes,
    SetState,
    StorageNode,
)

pytestmark = pytest.mark.ci

ONE = {"kind": "prefix", "name": "logs:", "bytes": 1000}


async def test_a_quota_is_set_shown_with_its_use_and_removed(web):
    await put(web, "logs:a", bytes(500))
    async with web.put("/api/v1/quotas", json=ONE) as response:
        assert response.status == 204
    assert [(1000, 500)] == [(one["bytes"], one["used_bytes"]) for one in await quotas(web)]
    async with web.post("/api/v1/blobs?tag=logs:b", data=bytes(501)) as response:
        assert response.status == 403
        assert "quota of prefix 'logs:' exceeded" in (await response.json())["detail"]
    query = {"kind": "prefix", "name": "logs:"}
    async with web.delete("/api/v1/quotas", params=query) as response:
        assert response.status == 204
    assert [] == await quotas(web)


@pytest.mark.parametrize(
    "wrong",
    [
        {**ONE, "kind": "planet"},
        {**ONE, "bytes": -1},
        {**ONE, "bytes": None},
        {**ONE, "bytes": "many"},
        {"kind": "owner", "tags": 1},
        [],
    ],
)
async def test_an_invalid_quota_is_refused(web, wrong):
    async with web.put("/api/v1/quotas", json=wrong) as response:
        assert response.status == 400
        assert (await response.json())["detail"]
    assert [] == await quotas(web)


async def test_storage_usage_and_scrubs_are_reported(web):
    await put(web, "told:a", bytes(5000))
    async with web.get("/api/v1/storage") as response:
        (node,) = (await response.json())["nodes"]
    assert ("node-a", True, "up") == (node["name"], node["answers"], node["state"])
    assert node["bytes"] >= 5000
    assert 0 == node["repair"]["bytes_left"]
    async with web.get("/api/v1/usage?prefix=told:&owner=nobody") as response:
        usage = await response.json()
    assert (usage["prefix"], usage["owner"], usage["bytes"]) == ("told:", "nobody", 0)
    async with web.get("/api/v1/usage?prefix=told:") as response:
        assert (await response.json())["bytes"] == 5000
    async with web.get("/api/v1/scrub") as response:
        (node,) = (await response.json())["nodes"]
    assert ("node-a", True, 0) == (node["name"], node["answers"], node["aside"])


async def put(web, tag, data):
    async with web.post("/api/v1/blobs", data=data) as response:
        blob = (await response.json())["id"]
    async with web.post(f"/api/v1/tags/{tag}", json={"urls": [[f"blob:{blob}"]]}) as response:
        assert response.status == 200


async def quotas(web):
    async with web.get("/api/v1/quotas") as response:
        found: list[dict[str, Any]] = (await response.json())["quotas"]
    return found


async def test_a_node_that_does_not_respond_is_not_reported_as_empty():
    machine = LayoutMachine(lambda layout: None)
    machine.apply(0, encode(AddNodes((StorageNode("a"), StorageNode("b")))))

    async def inventory():
        return Inventory({"a": NodeInventory(replicas=(3, 30))}, silent=("b",))

    storage: Any = SimpleNamespace(
        layout=machine.layout,
        health=SimpleNamespace(inventory=inventory),
        shares=dict,
        find_blocking_nodes=tuple,
    )
    changer: Any = None
    api = StorageApi(storage, changer, lambda: ["a", "b"], lambda node: node)
    a, b = (await api.layout()).nodes
    assert (a.blobs, a.bytes, a.leaving_blobs, a.leaving_bytes) == (3, 30, 0, 0)
    assert (b.blobs, b.bytes, b.leaving_blobs, b.leaving_bytes) == (-1, -1, -1, -1)


async def test_only_a_dead_node_can_be_given_up_even_after_its_removal():
    machine = LayoutMachine(lambda layout: None)
    machine.apply(0, encode(AddNodes((StorageNode("a"), StorageNode("b")))))
    machine.apply(0, encode(RemoveNodes(("b",))))
    changes = []

    async def change(command):
        changes.append(command)
        return "enough"

    api = StorageApi(
        SimpleNamespace(layout=machine.layout),
        SimpleNamespace(change=change),
        lambda: ["a"],
        lambda node: f"node-{node}",
    )
    with pytest.raises(Conflict, match="node-a is alive"):
        await api.change(LayoutRequest(action=LayoutAction.GIVE_UP, node="node-a"))
    with pytest.raises(Conflict, match="enough"):
        await api.change(LayoutRequest(action=LayoutAction.GIVE_UP, node="node-b"))
    assert changes == [GiveUp(("b",))]


async def test_a_removed_node_is_not_reported_as_silent():
    machine = LayoutMachine(lambda layout: None)
    machine.apply(0, encode(AddNodes((StorageNode("dead"), StorageNode("removed")))))
    machine.apply(0, encode(SetState("removed", NodeState.GONE)))
    health = SimpleNamespace(
        inventory=AsyncMock(return_value=Inventory({}, ())), conditions=AsyncMock(return_value={})
    )
    storage = SimpleNamespace(layout=machine.layout, health=health)
    api = StorageApi(storage, SimpleNamespace(has_left=lambda _: False), list, str)
    for view in (await api.holdings(), await api.scrubs()):
        assert [(node.name, node.answers) for node in view.nodes] == [("dead", False)]


async def test_a_dead_node_cannot_be_added():
    """When another node was lost, some tags lost the majority of their replicas."""
    machine = LayoutMachine(lambda layout: None)
    machine.apply(0, encode(AddNodes((StorageNode("a"), StorageNode("b")))))
    machine.apply(0, encode(SetState("b", NodeState.DRAINING)))
    api = StorageApi(SimpleNamespace(layout=machine.layout), None, lambda: ["a"], str)
    with pytest.raises(Conflict, match="b is not responding: start it first"):
        await api.change(LayoutRequest(action=LayoutAction.ADD, node="b"))


def test_only_a_drained_node_is_removed_without_force():
    machine = LayoutMachine(lambda layout: None)
    nodes = ("silent", "full", "moving", "empty")
    machine.apply(0, encode(AddNodes(tuple(map(StorageNode, nodes)))))
    machine.apply(0, encode(SetState("moving", NodeState.DRAINING)))
    holdings = {
        "full": NodeInventory(replicas=(3, 30)),
        "moving": NodeInventory(replicas=(3, 30), leaving=(2, 20)),
        "empty": NodeInventory(),
    }
    inventory = Inventory(holdings, silent=("silent",))
    reasons = {node: inventory.undrained(node, machine.layout.node(node)) for node in nodes}
    assert "--force" in reasons.pop("silent")
    assert reasons == {
        "full": "still holds 3 blobs: drain it first",
        "moving": "is still draining: 2 blobs left",
        "empty": "",
    }
