"""A workload in which an operator drains, removes and adds nodes, one at a time.

Draining moves data while other things fail. A node that is drained when the fault phase ends stays
drained. A small cluster cannot spare a node: there, only a preview is requested.
"""

import math
from collections.abc import Mapping

import msgspec

from peerdisco_common.rest.upkeep import LayoutAction, LayoutRequest
from peerdisco_sim.run.client import Client, ClientError, Refused
from peerdisco_sim.run.schedule import Value
from peerdisco_sim.workloads.work import API, Work

RETRY_FOR_S = 10.0

AMBIGUOUS = 400
"""The HTTP status for a name that two nodes share, which happens after a machine loses its disk."""

TRIES = {LayoutAction.DRAIN: 1, LayoutAction.REMOVE: 5, LayoutAction.ADD: math.inf}
"""The actions in order, with their maximum tries. Moving data is slow, and nodes must return."""

MARKS = {
    LayoutAction.DRAIN: "layout.drained",
    LayoutAction.REMOVE: "layout.removed",
    LayoutAction.ADD: "layout.returned",
}


class OperatorWork(Work):
    """Repeatedly drains a random storage node, removes it, and adds it again."""

    defaults: Mapping[str, Value] = {"pause_s": 4.0, "nodes_min": 5}
    """The default parameters.

    With five nodes, three can hold copies while one drains and one is down.
    """

    async def work(self) -> None:
        """Drain, remove and add a node, then the next."""
        client = self.client()
        draws = self.draws()
        names = [name for name in self.arena.cluster.names if self.arena.place(name).stores]
        is_real = len(names) >= self.number("nodes_min")
        while not self.stopping:
            name = draws.choice(names)
            for action, left in TRIES.items():
                while left and not self.stopping:
                    is_done = await self._ask(client, action, name, is_real=is_real)
                    left = 0 if is_done else left - 1
                    await self.pause(draws, self.seconds("pause_s"))

    async def _ask(self, client: Client, action: LayoutAction, name: str, *, is_real: bool) -> bool:
        """Request a change to the storage nodes.

        Returns False if the request has failed, but a later try may still succeed.
        """
        path = f"{API}/layout" if is_real else f"{API}/layout/plan"
        body = msgspec.json.encode(LayoutRequest(action=action, node=name))
        try:
            await client.request("POST", path, body=body, retry_for_s=RETRY_FOR_S, repeatable=True)
        except ClientError as error:
            return isinstance(error, Refused) and error.status == AMBIGUOUS
        self.operations += 1
        self.marks[MARKS[action]] += is_real
        return True
