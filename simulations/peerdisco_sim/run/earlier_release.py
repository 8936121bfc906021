"""Makes the storage of a simulated node treat the versions of tags as release 0.5.0 does.

That release ignores the fields that it does not know. So it marks no blob of an earlier version,
lets any node mark, and drops the log of every head that it proposes.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from peerdisco.node.node import Node
from peerdisco.spec.wire_versions import Feature, supports
from peerdisco_common.codec import decode
from peerdisco_dht.collection.participant import BEGIN
from peerdisco_dht.tags.head import TagHead, TagKind
from peerdisco_dht.tags.tags import PREFIX
from peerdisco_dht.versions.retention import KeptBlobs


class EarlierReleases:
    """Makes each simulated node behave like the release that its protocol version implies.

    Each node is patched when it starts.
    """

    def __init__(self) -> None:
        self._is_unversioned: dict[str, bool] = {}

    def observe(self, _name: str, node: object) -> None:
        if not isinstance(node, Node):  # the Raft scenario has nodes without storage
            return
        is_unversioned = not supports(node._wire, Feature.TAG_VERSIONS)
        self._is_unversioned[node.identity.node_id] = is_unversioned
        if is_unversioned:
            imitate_unversioned(node.storage)
        else:
            recognise_unversioned(node.storage, self._is_unversioned.__getitem__)


class _UnversionedKind(TagKind):
    def load(self, data: bytes) -> object:
        return replace(decode(data, TagHead), log=None)


class _NoRetention:
    async def release(self, _register: str, head: TagHead, _generation: int) -> TagHead:
        return head

    async def kept_blobs(self, _head: TagHead) -> KeptBlobs:
        return KeptBlobs()

    async def find_downgrade_obstacle(self) -> str:
        return ""


def imitate_unversioned(storage: Any) -> None:
    """Patch a node's `Storage` to handle tag versions as release 0.5.0 does."""
    proposer = storage.tags._router._proposer
    collector = storage.collector
    kind_of = proposer._kind_of
    call = collector._call

    async def call_unaware(node: str, method: object, request: Any) -> object:
        if method is not BEGIN:
            return await call(node, method, request)
        response = await call(node, method, replace(request, knows_versions=False))
        return replace(response, knows_versions=True)

    proposer._kind_of = lambda name: (
        _UnversionedKind() if name.startswith(PREFIX) else kind_of(name)
    )
    storage._retention = _NoRetention()
    collector._objection = storage._retention.find_downgrade_obstacle
    collector._call = call_unaware


def recognise_unversioned(storage: Any, is_unversioned: Callable[[str], bool]) -> None:
    """Patch a current node's `Storage`, so that old peers appear to run release 0.5.0.

    Their responses are changed to those that release 0.5.0 would send.
    """
    call = storage.collector._call

    async def call_aware(node: str, method: object, request: object) -> object:
        response = await call(node, method, request)
        if method is BEGIN and is_unversioned(node):
            return replace(response, knows_versions=False)
        return response

    storage.collector._call = call_aware
