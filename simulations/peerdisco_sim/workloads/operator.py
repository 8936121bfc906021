"""An operator who drains, removes and adds nodes, one at a time.

Draining moves data while other things fail. A node that is drained when the fault phase ends stays
drained. A small cluster cannot spare a node: there, only a preview is requested.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Mapping

import msgspec

from peerdisco_common.rest.upkeep import LayoutAction, LayoutRequest
from peerdisco_sim.run.client import Client, ClientError, Refused
from peerdisco_sim.run.schedule import Value
from peerdisco_sim.workloads.work import API, Work

DEFAULTS: Mapping[str, Value] = {"pause_s": 4.0, "nodes_min": 5}
"""The default parameters. Of five nodes, one may be drained and one down, and three have copies."""

RETRY_FOR_S = 10.0

AMBIGUOUS = 400
"""The status when two nodes have the name: a machine that lost its disk is a new node."""

TRIES = {LayoutAction.DRAIN: 1, LayoutAction.REMOVE: 5, LayoutAction.ADD: math.inf}
"""The tries of each action, in order: moving data takes time, and a node must always return."""

MARKS = {
    LayoutAction.DRAIN: "layout.drained",
    LayoutAction.REMOVE: "layout.removed",
    LayoutAction.ADD: "layout.returned",
}


class OperatorWork(Work):
    """The workload `operator`."""

    def __init__(self, params: Mapping[str, Value]) -> None:
        super().__init__("operator", params, DEFAULTS)
        self.marks: Counter[str] = Counter()

    async def work(self) -> None:
        """Drain, remove and add a node, then the next."""
        client, draws = self.client(), self.draws()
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
        """Request a layout change; return False if a later try may still succeed."""
        path = f"{API}/layout" if is_real else f"{API}/layout/plan"
        body = msgspec.json.encode(LayoutRequest(action=action, node=name))
        try:
            await client.request("POST", path, body=body, retry_for_s=RETRY_FOR_S, repeatable=True)
        except ClientError as error:
            return isinstance(error, Refused) and error.status == AMBIGUOUS
        self.operations += 1
        self.marks[MARKS[action]] += is_real
        return True
