"""Decides when a task that is idle because of its job's call limits gives up its slots.

Pure: it does no I/O and reads no clock.

A dataset's task may wait for hours under a rate limit, and cannot return its rows to the job as a
map's task can. While it waits, other jobs may use its slots. It keeps its memory and GPUs.
"""

from peerdisco.node.coordination.agent.ledger import Holder, Ledger
from peerdisco.spec.calls.call_limits import CallGrant, CallRequest

THROTTLED_PER_SLOT = 3
"""How many throttled tasks may give up each slot. This bounds the number of processes."""
THROTTLED_S = 2.0
"""How long a task counts as throttled after the limits have last held it back."""


def is_throttled(
    holder: Holder, ledger: Ledger, request: CallRequest, grant: CallGrant, now: float
) -> bool:
    """Note the response to an attempt's request for calls, and return True if it needs no slots."""
    if _is_held_back(request, grant) and not holder.awaited:
        holder.held_back_at = now
        slots_max = THROTTLED_PER_SLOT * ledger.capacity.slots
        return bool(holder.given_up) or ledger.given_up + holder.claim.need.slots <= slots_max
    has_recovered = request.is_last or now - holder.held_back_at > THROTTLED_S
    return bool(holder.given_up) and not has_recovered


def _is_held_back(request: CallRequest, grant: CallGrant) -> bool:
    """Return True if a task would start more calls, but the job's limits do not allow them."""
    if not request.waiting or request.in_flight >= max(1, grant.share):
        return False
    return grant.is_paused or grant.interval_s > 0 or not grant.share
