"""A model of the shuffle, for jobs whose data would not fit in a simulation.

Maps report outputs that do not exist, with the same size under every label. A node that is asked to
sum their sizes responds with a message of realistic size. A reduce fetches nothing, but fails if a
node that holds one of its bundles is dead. The first reduce makes each node ask the coordinator for
its bundle. Everything that the coordinator sends, receives and commits is real.
"""

import asyncio
from collections.abc import AsyncIterator, Generator, Sequence

from peerdisco.messages import Input
from peerdisco.node.assembly import Node
from peerdisco.node.runner.shuffle.messages import Summed, SumRequest
from peerdisco.node.runner.staging import UNKNOWN_BUNDLE, Staging, Unreadable
from peerdisco.spec.messages.bundle_messages import Bundle, Member, Sums
from peerdisco.spec.messages.task_messages import Assignment, Finished, Output
from peerdisco.spec.shuffle.output_index import digest_of
from peerdisco.worker.messages import Completed, decode_request
from peerdisco_common.codec import decode, encode
from peerdisco_sim.world.files import SimFiles
from peerdisco_sim.world.node import SimNode

MAP_BYTES = 125_000_000
"""The output of one map: 80,000 maps make 10 TB."""
RECORD_BYTES = 100
SUM_METHOD = "model/sum"
SUM_TIMEOUT_S = 10.0
POLL_S = 0.25
"""The interval at which a reduce checks whether all nodes have found their bundles."""


class ModelWorker:
    """A fake worker that processes no data.

    Its map tasks report outputs without writing them, and its reduce tasks have no outputs.
    """

    def __init__(self, files: SimFiles) -> None:
        del files

    def handle(self, frame: bytes) -> Generator[bytes, bytes | None]:
        """Respond immediately, because the simulated process adds the task's duration."""
        request = decode_request(frame)
        task = request.assignment
        finished = Finished(())
        if task.stage == 0:
            path = f"{request.output_directory}/0"
            output = Output(0, path, MAP_BYTES, MAP_BYTES // RECORD_BYTES, count=task.partitions)
            finished = Finished((output,), digest=digest_of(b"%d" % task.task))
        yield encode(Completed(finished, again=True))


class ShuffleModel:
    """Replaces the real shuffle on all nodes.

    Attributes:
        dead: The ids of the nodes that were killed.
    """

    def __init__(self, partitions: int) -> None:
        self._partitions = partitions
        self._nodes: dict[str, tuple[SimNode, Node]] = {}
        self._bundles: dict[bytes, dict[str, list[str]]] = {}
        """The bundles of each node, by their encoding in assignments."""
        self._asking: dict[str, str] = {}
        """The node of each bundle that is currently being requested from the coordinator."""
        self._unknown: dict[str, None] = {}
        self.dead: list[str] = []

    def install(self, sim: SimNode, node: Node) -> None:

        async def ask_sum(holder: str, members: Sequence[Member]) -> bytes:
            request = encode(SumRequest(tuple(members)))
            async with node.peers.fetch(holder, SUM_METHOD, request, timeout=SUM_TIMEOUT_S) as got:
                return b"".join([piece async for piece in got])

        self._nodes[node.identity.node_id] = sim, node
        node.peers.serve_fetch(SUM_METHOD, self._sum)
        vars(node.runner.shuffle)["sum"] = ask_sum
        vars(node.runner._stager)["bundles"] = self._read

    async def _sum(self, _peer: str, body: bytes) -> AsyncIterator[bytes]:
        size = MAP_BYTES * len(decode(body, SumRequest).members) // self._partitions
        sizes = (size,) * self._partitions
        records = (size // RECORD_BYTES,) * self._partitions
        yield encode(Summed(Sums(tuple(range(self._partitions)), sizes, records)))

    async def _read(self, assignment: Assignment, _staging: Staging) -> list[Unreadable]:
        if assignment.bundled is None:
            return []
        by_node = self._bundles.get(assignment.bundled.bundles) or self._begin(assignment)
        while any(node not in self.dead for node in self._asking.values()):  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)  # an event would belong to one node's loop
        missed = [bundle_id for node in self.dead for bundle_id in by_node.get(node, ())]
        if self._unknown and any(
            bundle_id in self._unknown for ids in by_node.values() for bundle_id in ids
        ):
            missed.append(UNKNOWN_BUNDLE)
        return [Unreadable(Input(()), (), is_gone=False, bundle=bundle_id) for bundle_id in missed]

    def _begin(self, assignment: Assignment) -> dict[str, list[str]]:
        """Make nodes ask the coordinator about each new bundle (group of shuffle outputs).

        Returns the IDs of all of the assignment's bundles, by node.
        """
        assert assignment.bundled is not None
        known = {
            bundle_id: None
            for old in self._bundles.values()
            for ids in old.values()
            for bundle_id in ids
        }
        by_node = self._bundles[assignment.bundled.bundles] = {}
        for bundle in decode(assignment.bundled.bundles, tuple[Bundle, ...]):
            by_node.setdefault(bundle.node, []).append(bundle.id)
            if bundle.id not in known and bundle.node not in self.dead:
                self._asking[bundle.id] = bundle.node
                self._nodes[bundle.node][0].spawn(self._ask(assignment, bundle))
        return by_node

    async def _ask(self, assignment: Assignment, bundle: Bundle) -> None:
        find = self._nodes[bundle.node][1].coordination.outputs.bundle
        if await find(assignment.job, assignment.stage, bundle.id) is None:
            self._unknown[bundle.id] = None
        del self._asking[bundle.id]
