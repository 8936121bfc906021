"""The remote methods through which a node serves its registers to its peers.

A peer can use the node as an acceptor, ask it to propose operations, and list its registers by name
or by partition. Expected failures are reported inside the responses.
"""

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
    """Register the RPC handlers that let peers use this node's acceptor and proposer."""

    async def accept(_peer: NodeId, requests: AcceptorRequests) -> AcceptorResponses:
        return AcceptorResponses(await rows.respond(requests.items))

    async def submit(_peer: NodeId, request: Submits) -> SubmitResponses:
        timeout_s = TIMEOUT_SHARE * (context.config.call_timeout_s + rows.disk_allowance_s)
        return SubmitResponses(await proposer.respond(request.items, timeout_s))

    async def names(_peer: NodeId, request: NamesRequest) -> NamesPage:
        rows.check_current()
        return rows.list_names(request)

    async def partitions(_peer: NodeId, request: PartitionsRequest) -> PartitionsPage:
        return await rows.list_partitions(request)

    context.epochs.serve(ACCEPT, accept)
    context.epochs.serve(SUBMIT, submit)
    context.epochs.serve(NAMES, names)
    context.epochs.serve(PARTITIONS, partitions)
