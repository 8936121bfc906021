"""Discards deleted tags when their quarantine, the period for restoring them, is over.

The mark phase of garbage collection passes every tag through here. If the quarantine is over by
this node's clock, that is reported to the tag's register, which discards the tag when a later
generation reports the same (see `head.EndQuarantine`). So one jump of a clock does no harm. An
undelete either commits before that change or is refused, so a restored tag has all its blobs.
"""

from peerdisco_common.codec import encode
from peerdisco_dht.context import StorageContext
from peerdisco_dht.registers.messages import Operation, RegisterValue, Result
from peerdisco_dht.registers.router import Router
from peerdisco_dht.tags.head import is_over, open_content
from peerdisco_dht.tags.messages import EndQuarantine, TagHead


async def find_protected_head(
    context: StorageContext, router: Router, register: str, value: RegisterValue, generation: int
) -> TagHead | None:
    """Return a tag's state if garbage collection must keep the tag's blobs, or else None.

    If a deleted tag is too old to be restored, that fact is written to the tag. Pass a `generation`
    of 0 for a dry run, which writes nothing. Raises Unavailable if the tag cannot be read or
    written.
    """
    head = open_content(register, value)
    if head is None or not head.deleted or not generation:
        return head
    if context.wall_time() - head.modified < context.config.quarantine_s:
        return head
    action = encode(EndQuarantine(value.version, generation))
    response = await router.submit(register, Operation(action))
    is_discarded = response.result is Result.APPLIED and is_over(head, generation)
    return None if is_discarded else head
