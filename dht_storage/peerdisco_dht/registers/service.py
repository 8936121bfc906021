"""The register service that every node offers to its peers.

Four methods: be an acceptor, propose operations, list names, list the registers of partitions (for
handovers). Expected failures travel inside the responses.
"""

from __future__ import annotations

from peerdisco_dht.calls import Method
from peerdisco_dht.context import StorageContext
from peerdisco_dht.ports import NodeId
from peerdisco_dht.registers.acceptors import ACCEPT
from peerdisco_dht.registers.messages import (
    AcceptorRequests,
    AcceptorResponses,
    NamesPage,
    NamesRequest,
    PartitionsPage,
    PartitionsRequest,
    SubmitResponses,
    Submits,
)
from peerdisco_dht.registers.proposer import TIMEOUT_SHARE, Proposer
from peerdisco_dht.registers.rows import AcceptorRows

SUBMIT = Method("dht/register/submit", Submits, SubmitResponses)
NAMES = Method("dht/register/names", NamesRequest, NamesPage)
PARTITIONS = Method("dht/register/partitions", PartitionsRequest, PartitionsPage)


def serve_registers(context: StorageContext, rows: AcceptorRows, proposer: Proposer) -> None:
    """Serve this node's rows and its proposer to its peers."""

    async def accept(_peer: NodeId, asks: AcceptorRequests) -> AcceptorResponses:
        return AcceptorResponses(await rows.respond(asks.items))

    async def submit(_peer: NodeId, request: Submits) -> SubmitResponses:
        timeout_s = TIMEOUT_SHARE * context.config.call_timeout_s
        return SubmitResponses(await proposer.respond(request.items, timeout_s))

    async def names(_peer: NodeId, request: NamesRequest) -> NamesPage:
        rows.check()
        return rows.names(request)

    async def partitions(_peer: NodeId, request: PartitionsRequest) -> PartitionsPage:
        return await rows.partitions(request)

    context.epochs.serve(ACCEPT, accept)
    context.epochs.serve(SUBMIT, submit)
    context.epochs.serve(NAMES, names)
    context.epochs.serve(PARTITIONS, partitions)
