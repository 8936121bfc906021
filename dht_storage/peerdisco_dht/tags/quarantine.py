"""The end of a deleted tag's quarantine, which the garbage collection triggers.

The mark phase asks here what it has to keep of a tag's register. A quarantine that is over by this
node's clock is reported to the register, which discards the head when a later generation reports
the same (see `head.EndQuarantine`): a clock that jumped does no harm, and an undelete comes either
before that change, or is refused. Until then all that the head names counts as named.
"""

from __future__ import annotations

from collections.abc import Callable

from peerdisco_common.codec import encode
from peerdisco_dht.registers.messages import Operation, RegisterValue, Result
from peerdisco_dht.registers.router import Router
from peerdisco_dht.tags.head import EndQuarantine, TagHead, is_over, open_content


class Quarantine:
    """Ends the quarantines that have lasted for at least `quarantine_s`."""

    def __init__(self, router: Router, wall_time: Callable[[], float], quarantine_s: float) -> None:
        self._router = router
        self._wall_time = wall_time
        self._quarantine_s = quarantine_s

    async def kept(self, register: str, value: RegisterValue, generation: int) -> TagHead | None:
        """Return the head whose blobs must be kept, or None; report a quarantine that is over.

        In generation 0, a dry run, nothing is changed. Raises Unavailable when the register
        cannot be read or reached.
        """
        head = open_content(register, value)
        if head is None or not head.deleted or not generation:
            return head
        if self._wall_time() - head.modified < self._quarantine_s:
            return head
        action = encode(EndQuarantine(value.version, generation))
        response = await self._router.submit(register, Operation(action))
        given_up = response.result is Result.APPLIED and is_over(head, generation)
        return None if given_up else head
