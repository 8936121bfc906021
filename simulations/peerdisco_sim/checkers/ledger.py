"""Checks that a node's ledger neither leaks a slot nor counts one twice (rule J22).

Whenever an attempt starts, the checker counts the holders' slots again, and compares the result
with the ledger's totals. At the end, every holder must be an attempt that the node still runs.
"""

from collections.abc import Iterator

from peerdisco.node.assembly import Node
from peerdisco.node.coordination.agent.agent import Agent
from peerdisco.node.coordination.agent.tracked_job import TrackedJob
from peerdisco.spec.messages.task_messages import EVICTED, Assignment, Outcome
from peerdisco_sim.checkers import taps
from peerdisco_sim.run.arena import Checker


class LedgerChecker(Checker):
    """Compares each node's counts of slots with its holders, and its holders with its attempts."""

    def begin(self) -> None:
        self._arena.observe(self._observe)

    def at_rest(self) -> None:
        for name, node in self._arena.nodes(self._arena.up).items():
            self._check(name, node)

    def _observe(self, name: str, node: Node) -> None:
        def on_start(task: Assignment, *_: object) -> None:
            self.marks["job.granted"] += task.threads > max(1, task.resources.slots)
            self._check(name, node)

        def on_end(job: TrackedJob, outcome: Outcome) -> None:
            self.marks["job.displaced"] += outcome == EVICTED and job.displaced is not None

        taps.before(node.coordination.outputs, "run", on_start)
        taps.before(node.coordination.agent, "_back_off", on_end)

    def _check(self, name: str, node: Node) -> None:
        for leak in _find_leaks(node.coordination.agent):
            self._arena.fail("J22 slot leaked", leak, name)
        for miscount in _find_miscounts(node.coordination.agent):
            self._arena.fail("J22 slots miscounted", miscount, name)


def _find_leaks(agent: Agent) -> Iterator[str]:
    """Describe the holders and the promised extra slots that belong to no attempt or request."""
    for claim, attempt in agent.ledger.holders:
        if attempt not in claim.running:
            yield f"attempt {attempt} of {claim.name} has ended"
    for name in sorted(agent.ledger.extra_requests):
        job = agent._jobs.get(name)
        if job is None or not (job.asks_for_extra or job.running):
            yield f"{name} requests no extra slot"


def _find_miscounts(agent: Agent) -> Iterator[str]:
    """Describe the ledger's totals that differ from a new count of its holders."""
    ledger = agent.ledger
    holders = ledger.holders.values()
    held = len({id(stack) for holder in holders for stack in holder.stacks})
    held += sum(holder.granted - holder.given_up - holder.is_owing for holder in holders)
    required = sum(holder.need.slots for holder in holders)
    totals = {
        "free": (ledger.free.slots, ledger.capacity.slots - held),
        "surplus": (ledger.surplus, held - required),
        "busy": (ledger.busy_slots, sum(holder.busy_slots for holder in holders)),
    }
    for total, (cached, counted) in totals.items():
        if cached != counted:
            yield f"{cached} {total} slots instead of {counted}"
