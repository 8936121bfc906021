"""`EpochRpc`: remote calls that run only if both nodes have the same layout.

Every request carries its sender's epoch. A receiver with a newer layout refuses the request and
attaches that layout, which the sender adopts. A receiver with an older layout asks for the
sender's, adopts it, and then handles the request. So no node acts on a request that was routed by a
different layout, and a new layout spreads with the traffic that needs it, as well as by gossip.
"""

import enum
import logging
from collections.abc import Awaitable, Callable

from peerdisco_common.codec import BadMessage, Message, decode, encode
from peerdisco_dht.calls import Method, pack, unpack
from peerdisco_dht.layout.cache import LayoutCache
from peerdisco_dht.layout.layout import decode_layout, encode_layout
from peerdisco_dht.ports import NodeId, Rpc

logger = logging.getLogger(__name__)


class StaleEpoch(Exception):
    """A request was not executed because the storage layout has changed.

    This node now has the newer layout, so the caller should choose its peers again and retry.
    """


class Status(enum.StrEnum):
    """Whether a node executed a request, or refused it because of its layout or its encoding."""

    DONE = "done"
    STALE = "stale"
    """The sender's layout is old; the newer one is attached."""
    BEHIND = "behind"
    """The receiver's layout is old; the sender must attach its own."""
    MALFORMED = "malformed"


class EpochRequest(Message, frozen=True, array_like=True):
    """An encoded request, with the version of the storage layout that its sender has used.

    `layout` contains the sender's whole layout if the receiver has asked for it.
    """

    epoch: int
    body: bytes
    layout: bytes = b""


class EpochResponse(Message, frozen=True, array_like=True):
    """An encoded response, or a refusal because the two nodes have different layouts."""

    status: Status
    body: bytes = b""
    layout: bytes = b""


class EpochRpc:
    """Sends and serves remote calls that require both nodes to have the same storage layout."""

    def __init__(self, rpc: Rpc, layouts: LayoutCache) -> None:
        self._rpc = rpc
        self._layouts = layouts

    @property
    def epoch(self) -> int:
        return self._layouts.epoch

    async def call[Q, A](
        self,
        peer: NodeId,
        method: Method[Q, A],
        request: Q,
        *,
        timeout_s: float,
        epoch: int | None = None,
    ) -> A:
        """Call a remote method on `peer`, and return the decoded response.

        The request is valid only in layout version `epoch`, which defaults to the current one.
        Raises StaleEpoch if the peer has a newer layout, and OSError or BadMessage on failure.
        """
        layout = b""
        # The second attempt attaches this node's layout for a peer that is behind.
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

    def serve[Q, A](
        self, method: Method[Q, A], handler: Callable[[NodeId, Q], Awaitable[A]]
    ) -> None:
        """Register `handler` for a remote method.

        The handler runs only if the caller uses the same version of the storage layout as this
        node.
        """

        async def handle(peer: NodeId, data: bytes) -> bytes:
            try:
                request = decode(data, EpochRequest)
                refusal = self._check_epoch(request)
                if refusal is None:
                    response = await handler(peer, unpack(request.body, method.request))
                return encode(refusal or EpochResponse(Status.DONE, pack(response)))
            except BadMessage as error:
                logger.warning(f"event=bad_request {peer=} method={method.name} {error=}")
                return encode(EpochResponse(Status.MALFORMED))

        self._rpc.serve(method.name, handle)

    def _check_epoch(self, request: EpochRequest) -> EpochResponse | None:
        """Return a refusal if a request's sender has a different storage layout, or else None.

        If the request includes a newer layout, this node adopts that layout first.
        """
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
