"""`Notices`: unrequested messages of a job's coordinator to nodes.

Any of them may be lost: offers are repeated, and a node pauses itself only after many reports of
faults.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence

from peerdisco.coordination.ports import Ports
from peerdisco.coordination.state.core import CoordinatorCore
from peerdisco.coordination.state.messages import Offer
from peerdisco.status.pauses import FAULT_METHOD, Fault
from peerdisco_common.codec import Message, encode

logger = logging.getLogger(__name__)


class Notices:
    """Sends the notices of one job."""

    def __init__(self, job: str, ports: Ports, timeout_s: float) -> None:
        self._job = job
        self._ports = ports
        self._timeout_s = timeout_s

    async def offer(self, node: str, voters: Sequence[str], core: CoordinatorCore) -> None:
        """Offer work to the node, or request a missing heartbeat."""
        me = self._ports.me
        offer = Offer(self._job, me, tuple(voters), core.submitted_at, core.priority, core.wire)
        await self._send(node, "job/offer", offer)

    async def report_fault(self, node: str) -> None:
        """Report that a task failed on the node and succeeded on another one."""
        await self._send(node, FAULT_METHOD, Fault(self._job))

    async def _send(self, node: str, method: str, notice: Message) -> None:
        try:
            await self._ports.rpc.call(node, method, encode(notice), timeout=self._timeout_s)
        except OSError as error:
            logger.debug(
                "event=notice_failed job=%s node=%s method=%s error=%s",
                self._job,
                node,
                method,
                error,
            )
