"""Calls that are valid in one layout epoch only.

Every request carries its sender's epoch. A receiver with a newer layout refuses and attaches it,
and the sender adopts it; a receiver with an older one asks for the sender's, adopts it and then
responds. So no node acts on a request that was routed by another layout than its own, and layouts
spread with the traffic that needs them, besides gossip.
"""

from __future__ import annotations

import enum
import logging
from collections.abc import Awaitable, Callable

from peerdisco_common.codec import BadMessage, Message, decode, encode
from peerdisco_dht.calls import A, Method, Q, pack, unpack
from peerdisco_dht.layout.cache import LayoutCache
from peerdisco_dht.layout.layout import decode_layout, encode_layout
from peerdisco_dht.ports import NodeId, Rpc

logger = logging.getLogger(__name__)


class StaleEpoch(Exception):
    """The peer did nothing, as it knew a newer layout. That is adopted now: route again."""


class Status(enum.StrEnum):
    """How a receiver handled a request."""

    DONE = "done"
    STALE = "stale"
    """The sender's layout is old; the newer one is attached."""
    BEHIND = "behind"
    """The receiver's layout is old; the sender must attach its own."""
    MALFORMED = "malformed"


class EpochRequest(Message, frozen=True, array_like=True):
    """An encoded request, with the layout epoch in which it is valid."""

    epoch: int
    body: bytes
    layout: bytes = b""


class EpochResponse(Message, frozen=True, array_like=True):
    """An encoded response, or the status that says why the request was refused."""

    status: Status
    body: bytes = b""
    layout: bytes = b""


class EpochRpc:
    """Sends and serves calls that carry an epoch."""

    def __init__(self, rpc: Rpc, layouts: LayoutCache) -> None:
        self._rpc = rpc
        self._layouts = layouts

    @property
    def epoch(self) -> int:
        return self._layouts.epoch

    async def call(
        self,
        peer: NodeId,
        method: Method[Q, A],
        request: Q,
        *,
        timeout_s: float,
        epoch: int | None = None,
    ) -> A:
        """Call a peer and return its response; raises StaleEpoch, OSError or BadMessage.

        With `epoch` the request is sent in that epoch even if the layout changes meanwhile.
        """
        layout = b""
        for _ in range(2):
            current = self._layouts.epoch if epoch is None else epoch
            framed = encode(EpochRequest(current, pack(request), layout))
            data = await self._rpc.call(peer, method.name, framed, timeout=timeout_s)
            response = _decode_response(peer, data)
            match response.status:
                case Status.DONE:
                    return unpack(response.body, method.response)
                case Status.STALE:
                    self._adopt(peer, response.layout)
                    raise StaleEpoch
                case Status.BEHIND:
                    layout = encode_layout(self._layouts.layout)
                case Status.MALFORMED:
                    break
        raise ConnectionError(f"{peer} refused {method.name}")

    def serve(self, method: Method[Q, A], handler: Callable[[NodeId, Q], Awaitable[A]]) -> None:
        """Serve a method; the handler runs only when both sides are in the same epoch."""

        async def guarded(peer: NodeId, data: bytes) -> bytes:
            try:
                request = decode(data, EpochRequest)
                refusal = self._refusal(request)
                if refusal is None:
                    response = await handler(peer, unpack(request.body, method.request))
                return encode(refusal or EpochResponse(Status.DONE, pack(response)))
            except BadMessage as error:
                logger.warning(f"event=bad_request {peer=} method={method.name} {error=}")
                return encode(EpochResponse(Status.MALFORMED))

        self._rpc.serve(method.name, guarded)

    def _refusal(self, request: EpochRequest) -> EpochResponse | None:
        """Adopt a request's newer layout; return a refusal if the epochs still differ, or None."""
        if request.epoch > self._layouts.epoch and request.layout:
            self._layouts.adopt(decode_layout(request.layout))
        if request.epoch > self._layouts.epoch:
            return EpochResponse(Status.BEHIND)
        if request.epoch < self._layouts.epoch:
            return EpochResponse(Status.STALE, layout=encode_layout(self._layouts.layout))
        return None

    def _adopt(self, peer: NodeId, data: bytes) -> None:
        try:
            layout = decode_layout(data)
        except BadMessage as error:
            raise ConnectionError(f"invalid layout from {peer}") from error
        if not self._layouts.adopt(layout):
            logger.debug(f"event=layout_not_newer peer={peer} epoch={layout.epoch}")


def _decode_response(peer: NodeId, data: bytes) -> EpochResponse:
    try:
        return decode(data, EpochResponse)
    except BadMessage as error:
        raise ConnectionError(f"invalid response from {peer}") from error
